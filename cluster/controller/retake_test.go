package controller_test

import (
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/clustertest"
)

// owners returns the name of the node that serves each shard.
func (w *testCluster) owners() map[uint32]string {
	owners := make(map[uint32]string)
	for _, n := range w.nodes {
		for shard := range w.shards {
			if _, ok := n.shards.answers(shard, w.clock()); ok {
				owners[shard] = n.member.Name
			}
		}
	}
	return owners
}

// TestRetake checks that after the authority was unavailable or wiped, each node gets back the
// shards that it served, although the nodes return at different times. A node that does not return
// loses its shards after a while.
func TestRetake(t *testing.T) {
	t.Parallel()
	for name, away := range map[string]func(*testCluster){
		"stopped": func(w *testCluster) {
			w.consul.Stop()
			w.run(10 * time.Second)
			w.consul.Start()
		},
		"stalled": func(w *testCluster) {
			w.consul.Stall()
			w.run(10 * time.Second)
			w.consul.Resume()
		},
		"emptied": func(w *testCluster) { w.consul.Empty() },
	} {
		for _, shared := range []bool{true, false} {
			t.Run(name+map[bool]string{true: "", false: ", memory"}[shared], func(t *testing.T) {
				t.Parallel()
				bubble(t, 1, 64, shared, func(w *testCluster) {
					nodes := []*node{w.start("a"), w.start("b"), w.start("c")}
					w.settle(10*time.Second, nodes...)
					w.run(10 * time.Second)
					before := w.owners()
					nodes[1].client.Stall()
					gone := nodes[2]
					away(w)
					w.run(time.Second)
					nodes[1].client.Resume()
					w.settle(10*time.Second, nodes...)
					for shard, name := range w.owners() {
						if before[shard] != name {
							t.Errorf("shard %d was on %s and is on %s", shard, before[shard], name)
						}
					}
					kept := w.witness.kept
					if !shared && kept < int(w.shards) {
						t.Errorf("of %d shards %d kept what was in memory", w.shards, kept)
					}
					gone.client.Stall()
					away(w)
					w.settle(20*time.Second, nodes[:2]...)
				})
			})
		}
	}
}

// TestLateHandoff checks that a clean release that reappears in a restored snapshot does not let
// any node skip the lock-delay.
func TestLateHandoff(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		a := w.start("a")
		w.settle(5*time.Second, a)
		w.run(10 * time.Second)
		// Take snapshots while shards are moving to b.
		b := w.boot("b")
		var states []clustertest.Snapshot
		started := make(chan error, 1)
		go func() { started <- b.controller.Start(w.Context()) }()
		for range 400 {
			states = append(states, w.consul.Snapshot())
			pass(time.Millisecond)
			w.witness.check()
		}
		if err := <-started; err != nil {
			t.Fatal(err)
		}
		w.settle(5*time.Second, a, b)
		// Move all shards back to a, while b remains a member.
		if err := b.controller.Announce(w.Context(), cluster.Draining); err != nil {
			t.Fatal(err)
		}
		w.settle(5*time.Second, a)
		for i := 0; i < len(states); i += 3 {
			// The owner does not see the restore, and trusts its leases for a while.
			a.client.Stall()
			w.consul.Restore(states[i])
			w.run(300 * time.Millisecond)
			a.client.Resume()
			w.settle(30*time.Second, a)
		}
	})
}

// TestEpochsUsedTwice makes two nodes serve a shard under the same epoch, because the authority
// has lost the first acquisition. The first node must not resume serving with its old states.
func TestEpochsUsedTwice(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, false, func(w *testCluster) {
		w.witness.forgets = true
		a, b := w.start("a"), w.start("b")
		w.settle(10*time.Second, a, b)
		saved := w.consul.Snapshot()
		a.client.Stall()
		w.settle(30*time.Second, b)
		b.client.Stall()
		w.cutPeers("a", true)
		w.consul.Restore(saved)
		a.client.Resume()
		w.settle(60*time.Second, a)
		a.client.Stall()
		b.client.Resume()
		w.settle(60*time.Second, b)
	})
}
