package testservice

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// A Project is a temporary directory in which Node.js runs. Its node_modules has the TypeScript compiler as
// "tsc", React and openapi-typescript. The latter needs the API of TypeScript 5, which is there as "typescript".
type Project struct {
	Dir  string
	node string
}

// TypeScript returns an empty project, which is removed when the test ends.
func TypeScript(tb testing.TB) Project {
	tb.Helper()
	modules := filepath.Join(nodeproc.Tools(), "typescript", "node_modules")
	node, err := exec.LookPath(filepath.Join(nodeproc.Tools(), "node", "bin", "node"))
	if err != nil {
		node, err = exec.LookPath("node")
	}
	if err == nil {
		_, err = os.Stat(modules)
	}
	if err != nil {
		Lacking(tb, "typescript", "make typescript fetches it")
	}
	Used(tb, "typescript", "Node.js and tsc")
	p := Project{Dir: tb.TempDir(), node: node}
	if err := os.Symlink(modules, filepath.Join(p.Dir, "node_modules")); err != nil {
		tb.Fatal(err)
	}
	return p
}

// Command returns a command that runs Node.js in the project.
func (p Project) Command(tb testing.TB, args ...string) *exec.Cmd {
	tb.Helper()
	cmd := exec.CommandContext(tb.Context(), p.node, args...)
	cmd.Dir = p.Dir
	return cmd
}

// Run runs Node.js in the project, and ends the test if it fails.
func (p Project) Run(tb testing.TB, args ...string) {
	tb.Helper()
	if output, err := p.Command(tb, args...).CombinedOutput(); err != nil {
		tb.Fatalf("node %v: %v\n%s", args, err, output)
	}
}
