package controller_test

import (
	"testing"
	"time"
)

// TestAwaited checks what happens to a node that does not rejoin after an outage of the authority.
// If the node responds to its peers, the peers wait for at most one lock-delay plus two check TTLs
// before they take the node's shards. If the node is gone, its shards are unavailable for little
// more than one lock-delay, because the probes run during that delay.
func TestAwaited(t *testing.T) {
	t.Parallel()
	const (
		delay = 2 * time.Second
		held  = delay + 2*2*time.Second
		// This is how long the other nodes may take to rejoin once the authority is back.
		again = time.Second
	)
	for _, test := range []struct {
		name        string
		away        func(w *testCluster, n *node)
		least, most time.Duration
	}{
		{"killed", func(_ *testCluster, n *node) { n.kill() }, delay, delay + again},
		{"stopped", func(_ *testCluster, n *node) { n.pause() }, delay, delay + again},
		{"cut from everything", func(w *testCluster, n *node) {
			w.cutPeers(n.member.Name, true)
			n.client.Stall()
		}, delay, delay + again},
		{"cut from the authority", func(_ *testCluster, n *node) { n.client.Stall() }, held, held + again},
	} {
		for which, whose := range []string{", who led", ", who did not lead"} {
			t.Run(test.name+whose, func(t *testing.T) {
				t.Parallel()
				bubble(t, 1, 64, true, func(w *testCluster) {
					nodes := []*node{w.start("a"), w.start("b"), w.start("c")}
					w.settle(10*time.Second, nodes...)
					w.run(5 * time.Second)
					gone := nodes[which]
					left := append(nodes[:which:which], nodes[which+1:]...)
					w.consul.Stop()
					w.run(10 * time.Second)
					test.away(w, gone)
					w.consul.Start()
					began := w.clock()
					for w.unserved() > 0 && w.clock() < began+time.Minute {
						w.run(10 * time.Millisecond)
					}
					took := w.clock() - began
					t.Logf("served again after %v", took)
					if took < test.least || took > test.most {
						t.Errorf("all is served again after %v, not %v to %v", took, test.least, test.most)
					}
					w.settle(time.Second, left...)
				})
			})
		}
	}
}

// TestAwaitedComes covers a node that rejoins late after an outage, but responds to its peers in
// the meantime. If the node rejoins before the peers stop waiting, it gets its own shards back.
func TestAwaitedComes(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 64, true, func(w *testCluster) {
		nodes := []*node{w.start("a"), w.start("b"), w.start("c")}
		w.settle(10*time.Second, nodes...)
		w.run(5 * time.Second)
		before := w.owners()
		nodes[2].client.Stall()
		w.consul.Stop()
		w.run(10 * time.Second)
		w.consul.Start()
		w.run(5 * time.Second)
		nodes[2].client.Resume()
		w.settle(10*time.Second, nodes...)
		for shard, name := range w.owners() {
			if before[shard] != name {
				t.Errorf("shard %d was on %s and is on %s", shard, before[shard], name)
			}
		}
	})
}
