package controller_test

import (
	"context"
	"fmt"
	"slices"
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

// TestMoreChangesThanAnExcerptHolds checks that a bystander soon learns the new owners of many shards,
// even if the table's last change is always in its excerpt.
func TestMoreChangesThanAnExcerptHolds(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 256, true, func(w *testCluster) {
		w.large, w.lookEvery = true, 10*time.Millisecond
		a := w.start("a")
		w.settle(10*time.Second, a)
		cordon := func(name string) {
			if err := a.client.PutOrder(w.Context(), name, cluster.Order{Cordoned: true}); err != nil {
				t.Fatal(err)
			}
		}
		cordon("bystander")
		bystander := w.start("bystander")
		w.run(2 * calm)
		b := w.start("b")
		// An order hides the changes to the locks before each of the bystander's reads.
		for i := range 20 {
			bystander.client.Stall()
			w.run(50 * time.Millisecond)
			cordon(fmt.Sprint("z", i))
			bystander.client.Resume()
			w.run(10 * time.Millisecond)
		}
		if b.count() <= cluster.MaxExcerpt {
			t.Fatalf("only %d shards have moved", b.count())
		}
		w.routesAreRight(bystander)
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

// awaitFreeLock waits until the lock of some shard is free, and returns the time.
func (w *testCluster) awaitFreeLock() time.Duration {
	w.Helper()
	for end := w.clock() + time.Minute; w.clock() < end; w.run(20 * time.Millisecond) {
		table, err := w.outsider().Table(w.Context(), cluster.Watch{})
		if err != nil {
			w.Fatal(err)
		}
		if slices.ContainsFunc(table.Locks, func(l cluster.ShardLock) bool { return l.Holder == "" }) {
			return w.clock()
		}
	}
	w.Fatal("no lock has become free")
	return 0
}

// dipping reports a low index once after dip is set, and fails the next read of the whole table.
type dipping struct {
	cluster.Authority

	dip, fail *atomic.Bool
}

func (d dipping) TableIndex(ctx context.Context, w cluster.Watch) (uint64, error) {
	index, err := d.Authority.TableIndex(ctx, w)
	if err == nil && d.dip.Swap(false) {
		d.fail.Store(true)
		return 1, nil
	}
	return index, err
}

func (d dipping) Table(ctx context.Context, w cluster.Watch) (cluster.Table, error) {
	if d.fail.Swap(false) {
		return cluster.Table{}, cluster.ErrUnreachable
	}
	return d.Authority.Table(ctx, w)
}

// TestRestoreIsRemembered checks that the wait for a free lock starts over after a restore, even if the
// index has risen again by the time that the node manages to read the table.
func TestRestoreIsRemembered(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 16, true, func(w *testCluster) {
		var dip, fail atomic.Bool
		w.large, w.authority = true, func(a cluster.Authority) cluster.Authority { return dipping{a, &dip, &fail} }
		a, b := w.start("a"), w.start("b")
		w.settle(10*time.Second, a, b)
		delay := w.recordNow().LockDelay
		b.kill()
		w.awaitFreeLock()
		w.run(delay / 2)
		dip.Store(true)
		w.run(delay)
		if dip.Load() || a.count() > 8 {
			t.Errorf("the node serves %d shards within the lock-delay after the restore; the index is unread: %t", a.count(), dip.Load())
		}
		w.settle(10*time.Second, a)
	})
}

// TestLossOfALeaderWithManyShards checks that the waits for a lost leader's locks start before there is a
// new leader, even if those locks do not fit in an excerpt.
func TestLossOfALeaderWithManyShards(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 256, true, func(w *testCluster) {
		w.large, w.lookEvery = true, 20*time.Millisecond
		a := w.start("a")
		w.settle(10*time.Second, a) // makes a the leader
		b := w.start("b")
		w.settle(time.Minute, a, b)
		if a.count() <= cluster.MaxExcerpt {
			t.Fatalf("the leader has only %d shards", a.count())
		}
		a.kill()
		freed := w.awaitFreeLock()
		w.settle(time.Minute, b)
		if took, delay := w.clock()-freed, w.recordNow().LockDelay; took > delay*3/2 {
			t.Errorf("the takeover took %v, but the lock-delay is %v", took, delay)
		}
	})
}

// TestExcerptBeforeShrinking checks that a node whose cluster has stopped being large reads the locks that its
// last excerpt omitted, without waiting for another change.
func TestExcerptBeforeShrinking(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 16, true, func(w *testCluster) {
		var authority interrupted
		w.authority = func(a cluster.Authority) cluster.Authority {
			authority.Authority = a
			return &authority
		}
		// Only the leader's focus stays the same when the cluster shrinks. A new focus would cause a read.
		observer := w.start("leader")
		w.settle(5*time.Second, observer)
		w.authority = nil
		nodes := []*node{observer}
		for i := range 6 {
			nodes = append(nodes, w.start(fmt.Sprint("n", i)))
		}
		w.settle(time.Minute, nodes...)
		// The eighth member never gets shards, so it can leave without a change to the table.
		eighth := w.outsider()
		session, err := eighth.Join(w.Context(), cluster.Member{Name: "z", Incarnation: cluster.NewIncarnation(), Addr: "z:1", Protocol: 1, State: cluster.Joining}, time.Second)
		if err != nil {
			t.Fatal(err)
		}
		w.run(500 * time.Millisecond)
		cordon := func(name string) {
			if err := eighth.PutOrder(w.Context(), name, cluster.Order{Cordoned: true}); err != nil {
				t.Fatal(err)
			}
		}
		cordon("x") // ends the reads that started while the cluster was small
		w.run(200 * time.Millisecond)
		shrink := func() {
			if err := eighth.Leave(w.Context(), session); err != nil {
				t.Error(err)
			}
			pass(100 * time.Millisecond)
		}
		authority.once.Store(&shrink)
		owner := nodes[1]
		var shard uint32
		for w.owners()[shard] != owner.member.Name {
			shard++
		}
		observer.client.Stall()
		owner.shards.reraise(shard)
		w.run(10 * time.Millisecond)
		cordon("y") // hides the change to the lock
		observer.client.Resume()
		w.run(400 * time.Millisecond)
		if authority.once.Load() != nil {
			t.Fatal("the node has read no excerpt")
		}
		w.looksRight(observer)
	})
}
