package controller_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/tier"
)

// TestAuthorityAway uses a store that can report epochs. It checks that callers notice nothing
// during or after an outage of the authority, however long the outage lasts. Each shard is served
// throughout by the same node, and every node knows each shard's owner.
func TestAuthorityAway(t *testing.T) {
	t.Parallel()
	for name, away := range map[string]func(w *testCluster, d time.Duration){
		"stopped": func(w *testCluster, d time.Duration) { w.consul.Stop(); w.run(d); w.consul.Start() },
		"stalled": func(w *testCluster, d time.Duration) { w.consul.Stall(); w.run(d); w.consul.Resume() },
		"emptied": func(w *testCluster, d time.Duration) { w.consul.Stop(); w.run(d); w.consul.Empty(); w.consul.Start() },
	} {
		for _, d := range []time.Duration{3 * time.Second, 20 * time.Second, tier.Size(2*time.Minute, 10*time.Minute)} {
			t.Run(fmt.Sprint(name, " for ", d), func(t *testing.T) {
				t.Parallel()
				bubble(t, 1, 64, true, func(w *testCluster) {
					w.confirms = true
					nodes := []*node{w.start("a"), w.start("b"), w.start("c")}
					w.settle(10*time.Second, nodes...)
					w.run(10 * time.Second)
					before := w.owners()
					w.gap()
					away(w, d)
					for end := w.clock() + 20*time.Second; w.clock() < end; w.run(20 * time.Millisecond) {
						for _, n := range nodes {
							v := n.controller.View()
							for shard := range w.shards {
								if m, _, ok := v.Owner(shard); !ok || m.Name != before[shard] {
									t.Fatalf("%v: %s sees shard %d on %q, it is on %s", w.clock(), n.member.Name, shard, m.Name, before[shard])
								}
							}
						}
					}
					for shard, name := range w.owners() {
						if before[shard] != name {
							t.Errorf("shard %d was on %s and is on %s", shard, before[shard], name)
						}
					}
					if gap := w.gap(); gap > 10*time.Millisecond {
						t.Errorf("a shard had no answer for %v", gap)
					}
					for _, n := range nodes {
						if leased := n.leased(); leased != n.count() {
							t.Errorf("%s has leases for %d shards of %d", n.member.Name, leased, n.count())
						}
					}
				})
			})
		}
	}
}

// leased returns the number of shards that the node serves without checking the store.
func (n *node) leased() int {
	n.shards.mu.Lock()
	defer n.shards.mu.Unlock()
	leased := 0
	for shard, s := range n.shards.served {
		if !n.shards.confirmed[shard] && n.w.clock() < s.Until {
			leased++
		}
	}
	return leased
}

// TestServesOnAlone checks that a node that cannot reach the authority after an outage keeps its
// shards for as long as it keeps serving those shards. Once the node is gone, the other nodes take
// over the shards.
func TestServesOnAlone(t *testing.T) {
	t.Parallel()
	for which, whose := range []string{"who led", "who did not lead"} {
		t.Run(whose, func(t *testing.T) {
			t.Parallel()
			bubble(t, 1, 64, true, func(w *testCluster) {
				w.confirms = true
				nodes := []*node{w.start("a"), w.start("b"), w.start("c")}
				w.settle(10*time.Second, nodes...)
				w.run(5 * time.Second)
				before := w.owners()
				w.gap()
				alone := nodes[which]
				w.consul.Stop()
				w.run(10 * time.Second)
				alone.client.Stall()
				w.consul.Start()
				w.run(time.Minute)
				for shard, name := range w.owners() {
					if before[shard] != name {
						t.Errorf("shard %d was on %s and is on %s", shard, before[shard], name)
					}
				}
				if gap := w.gap(); gap > 10*time.Millisecond {
					t.Errorf("a shard had no answer for %v", gap)
				}
				alone.kill()
				w.settle(5*time.Second, append(nodes[:which:which], nodes[which+1:]...)...)
			})
		})
	}
}
