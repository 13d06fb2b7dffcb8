//go:build system

package cluster

import (
	"syscall"
	"testing"
	"time"
)

// TestKilledNode kills one of three nodes in the middle of its commits, while clients add to counters,
// take locks, and make payments that travel as messages. On PostgreSQL, the server then fails over.
// Every acknowledged write must be applied exactly once. The nodes commit on the parallel paths.
func TestKilledNode(t *testing.T) {
	t.Parallel()
	const rate, bound = 150, 4 * takeover
	t.Run("postgres", func(t *testing.T) {
		t.Parallel()
		b := newBank(t, setting{postgres: true, standby: true, rate: rate}, parallelBank)
		b.survive(event{"kill -9", bound, killDuringCommits}, event{"failover", bound, failOver})
	})
	t.Run("replicated", func(t *testing.T) {
		t.Parallel()
		b := newBank(t, setting{replicated: true, rate: rate}, parallelBank)
		b.survive(event{"kill -9", bound, killDuringCommits})
	})
}

// survive runs the events, repeats payments from before the events, and checks all accounts.
func (b *bank) survive(events ...event) {
	b.t.Helper()
	b.awaitPayments(100)
	before := b.acknowledged()
	b.all(events)
	b.awaitPayments(100)
	b.stopPayers()
	for p, number := range before {
		b.check(b.send(b.t.Context(), p, number))
	}
	b.audit()
}

// killDuringCommits kills a node while the store is stalled, and restarts the node after the takeover.
//
// A kill at a random moment would rarely hit a commit under a light load. The stall leaves the node
// with two sorts of writes. Some have reached the store, so the next owner must recognize their
// retries. The others wait behind them and are lost, so they must not have been acknowledged.
func killDuringCommits(w *testCluster, o *observed) {
	node := w.placer()
	w.awaitParallel(node)
	resume := w.stallCommits(node)
	hold(w.t, time.Second)
	w.cluster.Node(node).Kill()
	w.t.Logf("n%d is killed", node)
	resume()
	w.away = node
	w.settle()
	w.read()
	join(w, o)
}

// stallCommits freezes the processes that must confirm a node's commits.
func (w *testCluster) stallCommits(node int) (resume func()) {
	if w.standby != nil {
		return w.standby.Pause()
	}
	signalOthers := func(signal syscall.Signal) {
		for other := 1; other <= w.nodes; other++ {
			if other != node {
				w.check(w.cluster.Node(other).Signal(signal))
			}
		}
	}
	signalOthers(syscall.SIGSTOP)
	return func() { signalOthers(syscall.SIGCONT) }
}

// failOver kills PostgreSQL's primary, and promotes its synchronous standby.
func failOver(w *testCluster, _ *observed) {
	w.check(w.pg.Kill())
	w.execute(w.standby, `SELECT pg_promote()`)
	w.primary.Store(w.standby)
}
