//go:build long

package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/clusterproc"
)

// TestReleased moves shards between nodes of the current version and of the last release.
// Meanwhile, clients of both versions write, both directly to the owners and through other nodes.
// Each write must be applied once and get the correct reply.
func TestReleased(t *testing.T) {
	var present [4]atomic.Bool // whether each node runs the current version
	w := newTestCluster(t, setting{nodes: 3, postgres: true, consul: true, program: func(side int, args []string) *exec.Cmd {
		program := releasedBank
		if present[side].Load() {
			program = presentBank
		}
		cmd := exec.CommandContext(t.Context(), filepath.Join(built, program), args[1:]...) // the program has no subcommand "serve"
		cmd.Env = clusterproc.Environ()
		return cmd
	}})
	all := w.addresses()
	var ends []func()
	for _, program := range []string{presentClient, releasedClient} {
		for _, way := range [][]string{{all}, {all, "one"}} {
			ends = append(ends, w.exact(program, way...))
		}
	}
	for i, step := range []struct {
		node int
		kill bool
	}{{1, false}, {2, true}, {1, true}, {3, false}, {2, false}, {1, false}, {2, true}} {
		hold(t, time.Second)
		w.away = step.node
		if step.kill {
			w.cluster.Node(step.node).Kill()
		} else if _, err := w.cluster.Node(step.node).Stop(soon(t)); err != nil {
			t.Fatal(err)
		}
		hold(t, time.Second)
		present[step.node].Store(!present[step.node].Load())
		w.start(step.node)
		w.ready(step.node)
		w.away = 0
		w.settle()
		t.Logf("step %d: n%d is of this version: %v", i, step.node, present[step.node].Load())
	}
	for _, end := range ends {
		end()
	}
}

// exact starts a client that checks every reply, on the first node's side. The returned
// function stops the client.
func (w *testCluster) exact(program string, args ...string) (end func()) {
	w.t.Helper()
	in, out, err := os.Pipe()
	w.check(err)
	defer in.Close()
	cmd := exec.CommandContext(w.t.Context(), filepath.Join(built, program), args...)
	cmd.Stdin = in
	p, err := clusterproc.Start(w.network, 1, cmd, filepath.Join(w.folder, fmt.Sprint(program, len(args), ".log")))
	w.check(err)
	return func() {
		w.check(out.Close())
		code, err := p.Wait(soon(w.t))
		w.check(err)
		w.t.Logf("%s: %s", program, p.Log())
		if code != 0 {
			w.t.Errorf("%s ended with %d", program, code)
		}
	}
}
