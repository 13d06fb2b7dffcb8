//go:build system || long

package web

import (
	"os"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// withModule returns a project that has the JavaScript module and the files in testdata.
func withModule(t *testing.T) testservice.Project {
	t.Helper()
	js := testservice.TypeScript(t)
	for _, dir := range []string{"testdata", "../../../server/internal/web/module"} {
		if err := os.CopyFS(js.Dir, os.DirFS(dir)); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(js.Dir+"/package.json", []byte(`{"type":"module"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	return js
}

// TestModuleExports fails for an exported function or method that testdata/exports.js does not use.
func TestModuleExports(t *testing.T) {
	t.Parallel()
	withModule(t).Run(t, "exports.js", newSite(t).URL)
}

// TestConsoleTypes type-checks the console's code, and its use of the module's declarations.
func TestConsoleTypes(t *testing.T) {
	t.Parallel()
	js := withModule(t)
	if err := os.CopyFS(js.Dir+"/console", os.DirFS("../../../server/internal/web/console")); err != nil {
		t.Fatal(err)
	}
	js.Run(t, "node_modules/tsc/bin/tsc", "--allowJs", "--checkJs", "--strict", "false", "--noUnusedLocals", "--noEmit",
		"--target", "esnext", "--module", "nodenext", "uplot.d.ts", "console/main.js")
}

func TestModuleBatches(t *testing.T) {
	t.Parallel()
	batching, plain := serveSite(t, quern.Batches(ownBoards(t))), serveSite(t, ownBoards(t))
	withModule(t).Run(t, "batches.js", batching.URL+"/api", plain.URL+"/api")
}

func TestModuleWaits(t *testing.T) {
	t.Parallel()
	withModule(t).Run(t, "waits.js")
}

func TestModuleWatches(t *testing.T) {
	t.Parallel()
	withModule(t).Run(t, "watches.js")
}

func TestModuleCursors(t *testing.T) {
	t.Parallel()
	withModule(t).Run(t, "cursors.js")
}

// TestModuleRefusals checks the statuses and the short errors with the current module and with a released one.
func TestModuleRefusals(t *testing.T) {
	t.Parallel()
	js := withModule(t)
	if err := os.CopyFS(js.Dir+"/released", os.DirFS("../compat/testdata/releases/last/module")); err != nil {
		t.Fatal(err)
	}
	js.Run(t, "refusals.js", serveSite(t, tillSite(t)).URL+"/api")
	js.Run(t, "node_modules/tsc/bin/tsc", "--strict", "--noEmit", "--target", "es2022", "--module", "nodenext", "refusals.ts")
}
