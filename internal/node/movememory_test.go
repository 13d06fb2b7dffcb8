package node_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/handles"
)

// TestMemoryMoves moves in-memory shards back and forth as nodes join, drain and leave. No write
// may be lost or applied twice, and locks must stay with their holders.
func TestMemoryMoves(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newMoveWorld(t)
		w.rows = nil
		defer w.end()
		nodes := []*moveNode{w.start("a"), w.start("b")}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var (
			all      sync.WaitGroup
			movers   []*mover
			releases []func()
		)
		for i := range 12 {
			m := &mover{w: w, key: "key-" + strconv.Itoa(i)}
			m.until(ctx, func() error { _, err := handles.NewCounter(w, m.key).Get(ctx); return err })
			movers, releases = append(movers, m), append(releases, m.lock(ctx))
			all.Go(func() { m.add(ctx) })
			all.Go(func() { m.read(ctx) })
		}
		pass := func() { time.Sleep(time.Duration(w.n(int(3 * time.Second)))) }
		for round := range 6 {
			nodes = append(nodes, w.start("n"+strconv.Itoa(round)))
			pass()
			drained := nodes[w.n(len(nodes))]
			for _, state := range []cluster.State{cluster.Draining, cluster.Ready} {
				if err := drained.controller.Announce(ctx, state); err != nil {
					t.Fatal(err)
				}
				pass()
			}
			leaves := w.n(len(nodes))
			if err := nodes[leaves].controller.Leave(ctx); err != nil {
				t.Error(err)
			}
			nodes = append(nodes[:leaves], nodes[leaves+1:]...)
		}
		for _, release := range releases {
			release()
		}
		cancel()
		all.Wait()
		for _, m := range movers {
			if m.longest > time.Second {
				t.Errorf("%s had no answer for %v", m.key, m.longest)
			}
		}
	})
}

// TestReceiverLeaves stops a node while shards are moving to that node. The shards must end up on
// a third node with their states intact.
func TestReceiverLeaves(t *testing.T) {
	t.Parallel()
	for _, step := range []string{"before the offer", "after the offer", "before the release", "after the release", "before the raise"} {
		t.Run(step, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				w := newMoveWorld(t)
				w.rows = nil
				defer w.end()
				owner, receiver := w.start("a"), w.start("b")
				w.start("c")
				count := func(want int64) {
					time.Sleep(10 * time.Second)
					for i := range 40 {
						(&mover{w: w}).until(t.Context(), func() error {
							value, err := handles.NewCounter(w, strconv.Itoa(i)).Add(t.Context(), 1)
							if err == nil && value != want {
								t.Fatalf("key %d is %d, want %d", i, value, want)
							}
							return err
						})
					}
				}
				count(1)
				left := make(chan error)
				w.crashAt(step, &moveNode{crash: func() { go func() { left <- receiver.controller.Leave(t.Context()) }() }})
				if err := errors.Join(owner.controller.Leave(t.Context()), <-left); err != nil {
					t.Error(err)
				}
				count(2)
			})
		})
	}
}
