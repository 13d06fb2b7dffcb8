package controller_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
)

// TestChangeOutsideTheFocus checks that nodes that read excerpts learn of a change to a settled
// lock: soon if it is the table's last change, and within 10 s if a later change hides it.
func TestChangeOutsideTheFocus(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 16, true, func(w *testCluster) {
		w.large = true
		a, b := w.start("a"), w.start("b")
		w.settle(10*time.Second, a, b)
		w.run(calm)
		var shard uint32
		for w.owners()[shard] != "a" {
			shard++
		}
		a.shards.reraise(shard)
		w.run(500 * time.Millisecond)
		w.looksRight(b)

		b.client.Stall()
		a.shards.reraise(shard)
		w.run(10 * time.Millisecond)
		if err := a.client.PutOrder(w.Context(), "z", cluster.Order{Cordoned: true}); err != nil {
			t.Fatal(err)
		}
		b.client.Resume()
		w.run(calm + time.Second)
		w.looksRight(b)
	})
}

// interrupted runs a function once, between a read of the table's index and the read of an excerpt.
// It also counts the reads of the whole table.
type interrupted struct {
	cluster.Authority

	once   atomic.Pointer[func()]
	tables atomic.Int64
}

func (i *interrupted) Excerpt(ctx context.Context, shards []uint32) (cluster.Table, error) {
	if f := i.once.Swap(nil); f != nil {
		(*f)()
	}
	return i.Authority.Excerpt(ctx, shards)
}

func (i *interrupted) Table(ctx context.Context, w cluster.Watch) (cluster.Table, error) {
	i.tables.Add(1)
	return i.Authority.Table(ctx, w)
}

// TestRestoreBeforeAnExcerpt checks that a node does not combine the index from before a restore
// with an excerpt from after the restore, which would hide the restore from the lease machine.
func TestRestoreBeforeAnExcerpt(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 16, true, func(w *testCluster) {
		var authority interrupted
		w.large, w.authority = true, func(a cluster.Authority) cluster.Authority {
			authority.Authority = a
			return &authority
		}
		a := w.start("a")
		w.settle(5*time.Second, a)
		w.run(calm)
		saved, before := w.consul.Snapshot(), authority.tables.Load()
		restore := func() { w.consul.Restore(saved) }
		authority.once.Store(&restore)
		if err := a.client.PutOrder(w.Context(), "z", cluster.Order{Cordoned: true}); err != nil {
			t.Fatal(err)
		}
		w.run(5 * time.Millisecond) // each request takes a millisecond
		if authority.once.Load() != nil || authority.tables.Load() != before+1 {
			t.Errorf("the node read the whole table %d times after the restore, want once", authority.tables.Load()-before)
		}
	})
}
