//go:build system

package compat

import (
	"os"
	"path/filepath"
	"strings"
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
	t.Parallel()
	js := testservice.TypeScript(t)
	must(t, os.CopyFS(js.Dir, os.DirFS(filepath.Join("testdata", "page"))))
	must(t, os.CopyFS(filepath.Join(js.Dir, "current"), os.DirFS(filepath.Join("..", "..", "..", moduleDir))))
	checks, err := os.ReadFile(filepath.Join(js.Dir, "types.ts"))
	must(t, err)

	// Most of the compiler's time goes into its start, so one run checks all releases.
	compile := []string{"node_modules/typescript/bin/tsc", "--strict", "--noEmit", "--skipDefaultLibCheck", "--target", "es2022", "--module", "nodenext"}
	versions := []string{"current"}
	for _, r := range ledgerReleases(t) {
		name := string(r)
		must(t, os.CopyFS(filepath.Join(js.Dir, name), os.DirFS(r.path("module"))))
		own := strings.ReplaceAll(string(checks), "./released/", "./"+name+"/")
		must(t, os.WriteFile(filepath.Join(js.Dir, name+".ts"), []byte(own), 0o600))
		compile = append(compile, name+".ts")
		versions = append(versions, name)
	}
	js.Run(t, compile...)

	served := append(notebook.Kinds(true), gazette.Kind(false), ledger.Kind(false)) // one notebook refuses
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, HTTP: "127.0.0.1:0", Kinds: served})
	must(t, err)
	defer closeNode(t, node)
	for _, version := range versions {
		js.Run(t, "page.js", version, "http://"+node.HTTPAddr())
	}
}
