//go:build system || long

package main

import (
	"os"
	"os/exec"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// run runs the test binary as a program; see TestMain.
func run(t *testing.T, as, data string, args ...string) *nodeproc.Process {
	t.Helper()
	cmd := exec.Command(os.Args[0], args...)
	cmd.Env = append(os.Environ(), role+"="+as)
	p, err := nodeproc.Run(cmd, data)
	must(t, err)
	t.Cleanup(p.Kill)
	return p
}
