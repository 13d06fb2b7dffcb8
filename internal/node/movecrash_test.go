//go:build system || long

package node_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/handles"
)

// runMove adds a second node to a cluster in which one node owns all shards. runMove returns the
// longest time for which a key was unavailable, and the number of keys that lost their state. If
// the argument step is not empty, a node crashes at that step of a move. The node that crashes is
// the new node if the first bool argument is true, and the original node otherwise. If the
// argument memory is true, each node keeps its states in its own memory.
func runMove(t *testing.T, step string, joins, memory bool) (longest time.Duration, lost int) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := newMoveWorld(t)
		if memory {
			w.rows = nil
		}
		defer w.end()
		a := w.start("a")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var (
			all      sync.WaitGroup
			movers   []*mover
			releases []func()
		)
		for i := range 12 {
			m := &mover{w: w, key: "key-" + strconv.Itoa(i), forgets: memory}
			m.until(ctx, func() error { _, err := handles.NewCounter(w, m.key).Get(ctx); return err })
			movers = append(movers, m)
			all.Go(func() { m.add(ctx) })
			if !memory {
				releases = append(releases, m.lock(ctx))
				all.Go(func() { m.read(ctx) })
			}
		}
		time.Sleep(time.Second)
		if !joins {
			w.crashAt(step, a)
		}
		b := w.start("b")
		if joins {
			w.crashAt(step, b)
		}
		time.Sleep(15 * time.Second)
		if w.crashAt("", nil) != "" {
			t.Errorf("no move came to the step %q", step)
		}
		for _, release := range releases {
			release()
		}
		cancel()
		all.Wait()
		for _, m := range movers {
			longest, lost = max(longest, m.longest), lost+m.lost
		}
	})
	return longest, lost
}

// TestMoveCutOff adds a second node to a cluster, and crashes one of the two nodes at each step of
// the resulting shard moves. No write may be lost or applied twice, locks must stay with their
// holders, and all shards must soon be served again.
func TestMoveCutOff(t *testing.T) {
	t.Parallel()
	for _, step := range []string{
		"", "before the offer", "after the offer", "before the drain", "after the first drain", "before the release", "after the release",
		"before the acquisition", "before the raise", "after the raise", "before the first answer",
	} {
		for side, joins := range map[string]bool{"owner": false, "receiver": true} {
			t.Run(step+", "+side, func(t *testing.T) {
				t.Parallel()
				bound := 5 * time.Second
				if step == "" {
					bound = 100 * time.Millisecond
				}
				if longest, _ := runMove(t, step, joins, false); longest > bound {
					t.Errorf("a key had no answer for %v", longest)
				} else {
					t.Logf("a key had no answer for %v", longest)
				}
			})
		}
	}
}

// TestMemoryMoveCutOff crashes one of two nodes with memory stores at each step of a move. The
// crashed node's states may be lost, but older states must never reappear. If the receiving node
// crashes before it has taken the shard's lock, the shard's owner must lose no state.
func TestMemoryMoveCutOff(t *testing.T) {
	t.Parallel()
	for step, kept := range map[string]bool{
		"in a copy": true, "before the offer": true, "after the offer": true, "before the drain": true, "after the first drain": true,
		"before the end of a copy": true, "before the release": true, "after the release": true, "before the acquisition": true,
		"before the raise": false, "after the raise": false, "before the first answer": false,
	} {
		for side, joins := range map[string]bool{"owner": false, "receiver": true} {
			t.Run(step+", "+side, func(t *testing.T) {
				t.Parallel()
				longest, lost := runMove(t, step, joins, true)
				t.Logf("a key had no answer for %v, %d lost their states", longest, lost)
				if longest > 5*time.Second {
					t.Errorf("a key had no answer for %v", longest)
				}
				if joins && kept && lost > 0 {
					t.Errorf("%d keys lost their states with a node that had none", lost)
				}
			})
		}
	}
}
