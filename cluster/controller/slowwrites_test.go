package controller_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
)

// TestSlowWrites checks that all shards soon have owners again, although each write to the authority ends all leases.
func TestSlowWrites(t *testing.T) {
	t.Parallel()
	events := map[string]func(w *testCluster, nodes []*node){
		"kill":           func(_ *testCluster, nodes []*node) { nodes[2].kill() },
		"kill of leader": func(_ *testCluster, nodes []*node) { nodes[0].kill() },
		"join":           func(w *testCluster, _ []*node) { w.start("d") },
		"stop": func(w *testCluster, nodes []*node) {
			ctx, cancel := context.WithTimeout(w.Context(), 30*time.Second)
			defer cancel()
			if err := nodes[0].leave(ctx); err != nil {
				w.Errorf("the stop was not clean: %v", err)
			}
		},
		"drain": func(w *testCluster, nodes []*node) { _ = nodes[1].controller.Announce(w.Context(), cluster.Draining) },
		"restart": func(w *testCluster, nodes []*node) {
			nodes[1].kill()
			w.start("b")
		},
		"wipe": func(w *testCluster, _ []*node) { w.consul.Empty() },
	}
	for name, event := range events {
		for _, takes := range []time.Duration{1500 * time.Millisecond, 2 * time.Second} {
			for _, shared := range []bool{true, false} {
				t.Run(fmt.Sprintf("%s, %v, shared %t", name, takes, shared), func(t *testing.T) {
					t.Parallel()
					bubble(t, 1, 16, shared, func(w *testCluster) {
						w.confirms, w.monitors = shared, true
						w.skipsEpochs = true
						w.lookEvery = 100 * time.Millisecond
						w.witness.forgets = !shared
						nodes := []*node{w.start("a"), w.start("b"), w.start("c")}
						w.settle(20*time.Second, nodes...)
						w.consul.SlowWrites(takes)
						w.gap()
						event(w, nodes)
						w.run(time.Minute)
						if gap := w.gap(); gap > 40*time.Second {
							w.Errorf("a shard had no owner for %v", gap)
						}
						if name == "drain" && nodes[1].count() > 0 {
							w.Errorf("the drained node has %d shards", nodes[1].count())
						}
						w.consul.SlowWrites(0)
						w.run(2 * takes)
					})
				})
			}
		}
	}
}

func TestStopDoesNotWaitForASilentAuthority(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 16, true, func(w *testCluster) {
		w.confirms = true
		a := w.start("a")
		w.settle(20*time.Second, a)
		a.client.Stall()
		began := time.Now()
		if err := a.leave(w.Context()); !errors.Is(err, cluster.ErrUnreachable) || time.Since(began) > 5*time.Second {
			w.Errorf("the stop took %v: %v", time.Since(began), err)
		}
	})
}

func TestBalancingWaitsForQuickWrites(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 16, true, func(w *testCluster) {
		w.confirms = true
		w.lookEvery = 100 * time.Millisecond
		a, b := w.start("a"), w.start("b")
		w.settle(20*time.Second, a, b)
		w.consul.SlowWrites(2 * time.Second)
		w.gap()
		c := w.start("c")
		w.run(2 * time.Minute)
		if gap := w.gap(); gap > 0 || c.count() > 0 {
			w.Errorf("the new node has %d shards, and one had no owner for %v", c.count(), gap)
		}
		w.consul.SlowWrites(0)
		w.settle(40*time.Second, a, b, c)
	})
}

// TestBusyAuthority checks that shards get new owners although another program writes all the time, so that no node
// ever has a lease.
func TestBusyAuthority(t *testing.T) {
	t.Parallel()
	for victim := range 2 { // the first is the leader
		bubble(t, 1, 16, true, func(w *testCluster) {
			w.confirms, w.monitors = true, true
			w.skipsEpochs = true
			w.lookEvery = 100 * time.Millisecond
			nodes := []*node{w.start("a"), w.start("b"), w.start("c")}
			w.settle(20*time.Second, nodes...)
			w.consul.SlowWrites(2 * time.Second)
			other := w.consul.Connect("other", 0)
			ctx, cancel := context.WithCancel(w.Context())
			var writers sync.WaitGroup
			for range 2 {
				writers.Go(func() {
					for ctx.Err() == nil {
						_ = other.PutOrder(ctx, "n", cluster.Order{}) // only its delay matters
					}
				})
				w.run(time.Second)
			}
			nodes[victim].kill()
			w.run(time.Minute)
			if n := w.unserved(); n > 0 {
				w.Errorf("a minute after the kill of %s, %d shards have no owner", nodes[victim].member.Name, n)
			}
			cancel()
			writers.Wait()
			w.consul.SlowWrites(0)
			w.settle(time.Minute, slices.Delete(nodes, victim, victim+1)...)
		})
	}
}
