package controller_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/clustertest"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// chaos injects overlapping faults into a cluster.
type chaos struct {
	*testCluster

	live  []*node
	names int
	saved []clustertest.Snapshot
	// This is a log of what happened.
	log []string
	// This flag is true if the authority never loses data. With one store per node, epochs are
	// guaranteed to increase only in that case, because every node that knew the last epoch may be
	// gone.
	keeps bool
	// This flag is true if only some nodes behave as in a large cluster.
	mixed bool
}

func (c *chaos) say(format string, args ...any) {
	c.log = append(c.log, fmt.Sprintf("%v ", c.clock().Round(time.Millisecond))+fmt.Sprintf(format, args...))
}

func (c *chaos) chance(percent int) bool { return c.rng.IntN(100) < percent }

func (c *chaos) between(from, to time.Duration) time.Duration {
	return from + time.Duration(c.rng.Int64N(int64(to-from)))
}

// This method calls the given function after d, unless the test has ended.
func (c *chaos) later(d time.Duration, do func()) {
	timer := time.AfterFunc(d, do)
	c.Cleanup(func() { timer.Stop() })
}

// boots starts a node in the background, because the node may have to wait until its name is
// free or the authority is available.
func (c *chaos) boots(name string) {
	if c.mixed {
		c.large = c.chance(50)
	}
	n := c.boot(name)
	c.live = append(c.live, n)
	go func() { _ = n.controller.Start(context.Background()) }()
}

func (c *chaos) fault() {
	i := c.rng.IntN(len(c.live))
	n := c.live[i]
	name := n.member.Name
	span := c.between(100*time.Millisecond, 8*time.Second)
	what := c.rng.IntN(16)
	if c.keeps && what >= 10 && what <= 13 {
		what = c.rng.IntN(10)
	}
	switch what {
	case 0:
		c.say("%s is killed", name)
		n.kill()
		c.live = slices.Delete(c.live, i, i+1)
		c.say("and started again")
		c.boots(name)
	case 1:
		if len(c.live) < 5 {
			c.names++
			name = fmt.Sprint("n", c.names)
			c.say("%s is started", name)
			c.boots(name)
		}
	case 2:
		if len(c.live) > 2 {
			c.say("%s leaves", name)
			c.live = slices.Delete(c.live, i, i+1)
			ctx, cancel := context.WithTimeout(context.Background(), c.between(time.Millisecond, 10*time.Second))
			go func() {
				defer cancel()
				_ = n.leave(ctx)
			}()
		}
	case 3, 4:
		c.say("%s is paused for %v", name, span)
		n.pause()
		c.later(span, n.resume)
	case 5, 6:
		c.say("%s is cut off for %v", name, span)
		n.client.Stall()
		c.later(span, n.client.Resume)
	case 7:
		c.say("%s is refused for %v", name, span)
		n.client.Cut()
		c.later(span, n.client.Heal)
	case 8:
		c.say("the authority stalls for %v", span)
		c.consul.Stall()
		c.later(span, c.consul.Resume)
	case 9:
		c.say("the authority is stopped for %v", span)
		c.consul.Stop()
		c.later(span, c.consul.Start)
	case 10:
		if c.chance(50) {
			c.say("the authority is emptied")
			c.saved = nil
			c.consul.Empty()
		}
	case 11:
		c.say("a snapshot is taken")
		c.saved = append(c.saved, c.consul.Snapshot())
	case 12:
		if len(c.saved) > 0 {
			c.say("a snapshot is restored")
			c.consul.Restore(c.saved[c.rng.IntN(len(c.saved))])
		}
	case 13:
		shard := c.rng.Uint32N(c.shards)
		c.say("lock %d is deleted", shard)
		c.consul.DeleteLock(clusterName, shard)
	case 14:
		c.say("peers do not reach %s for %v", name, span)
		c.cutPeers(name, true)
		c.later(span, func() { c.cutPeers(name, false) })
	case 15:
		c.say("replies to %s are lost", name)
		n.client.LoseReplies(1 + c.rng.IntN(10))
	}
	// Only a remote store has commits with unknown outcomes.
	for range c.rng.IntN(6) {
		if !c.shared {
			break
		}
		c.live[c.rng.IntN(len(c.live))].shards.reraise(c.rng.Uint32N(c.shards))
	}
}

// play runs a cluster through a period of faults, followed by a period without faults.
func play(t *testing.T, seed uint64) {
	t.Helper()
	// With the first 8 of every 32 seeds, the nodes read the whole table. With the next 8, they read
	// excerpts, and with the next 8, each node may do either. With the last 8, there are more locks
	// than an excerpt holds.
	reads, shards := seed/8%4, uint32(16)
	if reads == 3 {
		shards = 128
	}
	bubble(t, seed, shards, seed%2 == 0, func(w *testCluster) {
		w.lookEvery, w.confirms = 50*time.Millisecond, seed%4 == 2
		c := &chaos{testCluster: w, keeps: seed%4 == 1, mixed: reads == 2}
		w.large = reads > 0
		w.witness.forgets = !w.shared && !c.keeps
		defer func() {
			if t.Failed() {
				for _, line := range c.log {
					t.Log(line)
				}
			}
		}()
		for range 1 + w.rng.IntN(5) {
			c.names++
			c.boots(fmt.Sprint("n", c.names))
		}
		w.run(5 * time.Second)
		for range 40 {
			c.fault()
			if c.chance(50) {
				w.run(c.between(10*time.Millisecond, time.Second))
			} else {
				w.run(c.between(time.Second, 8*time.Second))
			}
		}
		w.run(10 * time.Second)
		w.settle(60*time.Second, c.live...)
		w.gap()
		// Without faults, no shard may be interrupted.
		w.run(20 * time.Second)
		if gap := w.gap(); gap > 0 {
			t.Errorf("in calm a shard was without an owner for %v", gap)
		}
		for _, n := range c.live {
			c.looksRight(n)
		}
	})
}

// looksRight compares a node's view with the actual state.
func (w *testCluster) looksRight(n *node) {
	w.Helper()
	v := n.controller.View()
	if !v.Fresh || v.Err != nil || v.Self.State != cluster.Ready {
		w.Errorf("%s: the view is %+v", n.member.Name, v)
	}
	w.routesAreRight(n)
}

// routesAreRight checks that a node knows the owner and the epoch of every shard.
func (w *testCluster) routesAreRight(n *node) {
	w.Helper()
	v := n.controller.View()
	for shard := range w.shards {
		m, epoch, ok := v.Owner(shard)
		w.mu.Lock()
		by := w.nodes[m.Incarnation]
		w.mu.Unlock()
		if !ok || by == nil {
			w.Errorf("%s knows no owner of shard %d", n.member.Name, shard)
			continue
		}
		if served, answers := by.shards.answers(shard, w.clock()); !answers || served != epoch {
			w.Errorf("%s sees shard %d#%d on %s, which answers: %t, #%d", n.member.Name, shard, epoch, m.Name, answers, served)
		}
	}
}

// TestFaults checks that no shard is ever served by two nodes and that epochs increase, whatever
// faults occur. After the faults, the shards must be evenly distributed, and every node must know
// the shards' owners.
func TestFaults(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, tier.Size(12, 24)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			play(t, seed)
		})
	}
}
