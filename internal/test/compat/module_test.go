//go:build system && released

package compat

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/gazette"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/ledger"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/notebook"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// moduleDir is the directory of the JavaScript module in a source tree.
const moduleDir = "server/internal/web/module"

// brokenModule checks that a page that was written for the last release's JavaScript module still compiles
// and works with the current module. A browser may also have cached the release's module, so the page
// must work with that too.
func brokenModule(t *testing.T) (all []breakage) {
	t.Helper()
	js := testservice.TypeScript(t)
	must(t, os.CopyFS(js.Dir, os.DirFS(filepath.Join("testdata", "page"))))
	must(t, os.CopyFS(filepath.Join(js.Dir, "current"), os.DirFS(filepath.Join(root, moduleDir))))
	must(t, os.CopyFS(filepath.Join(js.Dir, "released"), os.DirFS(last.path("module"))))
	served := append(notebook.Kinds(true), gazette.Kind(false), ledger.Kind(false)) // one notebook refuses
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, HTTP: "127.0.0.1:0", Kinds: served})
	must(t, err)
	defer closeNode(t, node)

	check := func(what string, args ...string) {
		if out, err := js.Command(t, args...).CombinedOutput(); err != nil {
			all = append(all, breakage{"module " + what, string(out)})
		}
	}
	check("types", "node_modules/tsc/bin/tsc", "--strict", "--noEmit", "--skipDefaultLibCheck", "--target", "es2022", "--module", "nodenext", "types.ts")
	check("page", "page.js", "current", "http://"+node.HTTPAddr())
	check("cached", "page.js", "released", "http://"+node.HTTPAddr())
	return all
}
