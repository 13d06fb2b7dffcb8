//go:build long

package cluster

import (
	"net"
	"os/exec"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/figure"
)

// restartCluster is a cluster of three nodes on PostgreSQL, in which n2 is killed and restarted.
type restartCluster struct {
	*testCluster

	newPorts bool // n2 listens on a new port at each start
}

const restarted = 2

func newRestartCluster(t *testing.T) *restartCluster {
	t.Helper()
	w := new(restartCluster)
	w.testCluster = newTestCluster(t, setting{nodes: 3, postgres: true, consul: true, program: func(side int, args []string) *exec.Cmd {
		if side == restarted && w.newPorts {
			host, _, _ := net.SplitHostPort(w.network.Listen(side))
			args = append(args, "--listen", net.JoinHostPort(host, "0"), "--advertise=")
		}
		cmd := exec.CommandContext(t.Context(), binary, args...)
		cmd.Env = clusterproc.Environ()
		return cmd
	}})
	w.readers[restarted-1] = w.readers[0]
	return w
}

func (w *restartCluster) kill() { w.cluster.Node(restarted).Kill() }

func (w *restartCluster) restart() {
	w.t.Helper()
	w.start(restarted)
	w.check(w.cluster.Ready(soon(w.t), restarted))
}

// readWithin reads keys from all shards, which should take at most the given duration.
func (w *restartCluster) readWithin(bound time.Duration) {
	w.t.Helper()
	began := time.Now()
	w.read()
	figure.Within(w.t, "read", time.Since(began), bound)
}

// settleWithin waits until all shards are served and balanced, which they should be at since.Add(bound).
func (w *restartCluster) settleWithin(since time.Time, bound time.Duration) {
	w.t.Helper()
	w.settle()
	w.read()
	figure.Within(w.t, "recovery", time.Since(since), bound)
}

// TestRestartedNodeIsReachedWhileConsulIsFrozen checks that nodes do not adopt the address of a
// killed process when they exchange routes. Consul keeps listing the killed process for another
// minute.
func TestRestartedNodeIsReachedWhileConsulIsFrozen(t *testing.T) {
	t.Parallel()
	w := newRestartCluster(t)
	w.newPorts = true
	for range 4 { // Leave several dead processes in Consul, so that a node is more likely to choose the wrong address.
		w.kill()
		w.restart()
	}
	w.settle()
	w.read()
	w.check(w.consul.Signal(syscall.SIGSTOP))
	for until := time.Now().Add(2 * takeover); time.Now().Before(until); hold(t, 200*time.Millisecond) {
		w.readWithin(2 * unnoticed)
	}
	w.check(w.consul.Signal(syscall.SIGCONT))
}

// TestRestartAfterConsulWasRestored checks that a node starts even if a restored Consul snapshot
// lists the node's previous process as a healthy member. The previous process keeps its locks
// until its Consul session expires.
func TestRestartAfterConsulWasRestored(t *testing.T) {
	t.Parallel()
	// The clusters are idle, so all of them run at once, however few CPUs there are.
	var all sync.WaitGroup
	for _, name := range []string{"same port", "new port", "no restart"} {
		all.Go(func() { t.Run(name, func(t *testing.T) { restartAfterRestore(t, name) }) })
	}
	all.Wait()
}

func restartAfterRestore(t *testing.T, name string) {
	t.Helper()
	const bound = 40 * time.Second
	w := newRestartCluster(t)
	snapshot := w.snapshot()
	w.kill()
	w.newPorts, w.away = name == "new port", restarted
	w.settle()
	hold(t, 2*takeover) // A newly started Consul agent corrects the catalog after a few seconds, and then once a minute.
	w.check(w.consul.Restore(soon(t), snapshot))
	restored := time.Now()
	if name != "no restart" {
		w.restart()
		w.away = 0
	}
	w.settleWithin(restored, bound)
}
