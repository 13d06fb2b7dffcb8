package controller_test

import (
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"time"
)

// TestPlacementFollowsServers checks that the leader notices new database servers although no member
// changes, and that a leader that does not know the servers moves no shards back.
func TestPlacementFollowsServers(t *testing.T) {
	t.Parallel()
	const shards, servers = 64, 4
	bubble(t, 1, shards, true, func(w *testCluster) {
		var known atomic.Pointer[[]string] // the nodes that know the servers
		known.Store(new([]string))
		homes := make([]int, shards)
		for shard := range homes {
			homes[shard] = shard % servers
		}
		w.servers = func(node string) []int {
			if slices.Contains(*known.Load(), node) {
				return homes
			}
			return nil
		}
		var nodes []*node
		// The function look returns the most servers that any node uses, and the epoch of each shard.
		look := func() (most int, epochs map[uint32]uint64) {
			epochs = make(map[uint32]uint64)
			for _, n := range nodes {
				used := make(map[int]bool)
				for shard := range w.shards {
					if epoch, ok := n.shards.answers(shard, w.clock()); ok {
						used[homes[shard]], epochs[shard] = true, epoch
					}
				}
				most = max(most, len(used))
			}
			return most, epochs
		}
		wantFewServers := func(when string) {
			w.run(3 * time.Second)
			w.settle(0, nodes...)
			if most, _ := look(); most > 2 {
				w.Fatalf("%s, a node has shards on %d servers", when, most)
			}
			if gap := w.gap(); gap > 100*time.Millisecond {
				w.Errorf("%s, a shard was not served for %v", when, gap)
			}
		}
		names := []string{"a", "b", "c", "d", "e"}
		for _, name := range names {
			nodes = append(nodes, w.start(name))
			w.settle(5*time.Second, nodes...)
		}
		if most, _ := look(); most <= 2 {
			w.Fatal("the nodes use few servers by chance")
		}
		w.run(2 * time.Second) // the leader has finished with the last join
		w.gap()
		known.Store(&names)
		wantFewServers("after the servers became known")

		_, before := look()
		for _, knowing := range [][]string{nil, names, names[1:], names[:1], names} {
			known.Store(&knowing)
			w.run(time.Second)
		}
		if _, after := look(); !maps.Equal(before, after) {
			w.Error("shards moved although the servers and the members stayed the same")
		}

		if err := nodes[0].leave(w.Context()); err != nil {
			w.Fatal(err)
		}
		nodes = nodes[1:]
		wantFewServers("after the first leader left")
		nodes = append(nodes, w.start("a"))
		wantFewServers("after a join")
	})
}
