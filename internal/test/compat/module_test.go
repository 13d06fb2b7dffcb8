//go:build system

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

// TestReleasedModule checks that a page that was written for a release's JavaScript module still compiles
// and works with the current module. A browser may also have cached the release's module, so the page
// must work with that too.
func TestReleasedModule(t *testing.T) {
	current := filepath.Join("..", "..", "..", moduleDir)
	eachRelease(t, ledgerReleases(t), func(t *testing.T, r release) {
		t.Helper()
		js := testservice.TypeScript(t)
		must(t, os.CopyFS(js.Dir, os.DirFS(filepath.Join("testdata", "page"))))
		must(t, os.CopyFS(filepath.Join(js.Dir, "released"), os.DirFS(r.path("module"))))
		must(t, os.CopyFS(filepath.Join(js.Dir, "current"), os.DirFS(current)))
		js.Run(t, "node_modules/typescript/bin/tsc", "--strict", "--noEmit", "--skipDefaultLibCheck", "--target", "es2022", "--module", "nodenext", "types.ts")

		served := append(notebook.Kinds(true), gazette.Kind(false), ledger.Kind(false)) // one notebook refuses
		node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, HTTP: "127.0.0.1:0", Kinds: served})
		must(t, err)
		defer closeNode(t, node)
		for _, version := range []string{"released", "current"} {
			js.Run(t, "page.js", version, "http://"+node.HTTPAddr())
		}
	})
}
