package clustertest

import (
	"context"
	"errors"
	"reflect"
	"time"

	"github.com/quern-io/quern/cluster"
)

// watched is the result of a watch.
type watched struct {
	table cluster.Table
	err   error
	took  time.Duration
}

// watch starts a watch, and returns a channel that delivers its result.
func (f *fixture) watch(ctx context.Context, a cluster.Authority, w cluster.Watch) <-chan watched {
	out := make(chan watched, 1)
	began := time.Now()
	go func() {
		table, err := a.Table(ctx, w)
		out <- watched{table, err, time.Since(began)}
	}()
	return out
}

func testWatch(f *fixture) {
	a, b := f.join("a"), f.join("b")
	a.create(1)
	table := f.table(b)

	// Without a change, the watch waits, and then still returns the whole table.
	const wait = 300 * time.Millisecond
	got := <-f.watch(f.ctx(), b, cluster.Watch{Index: table.Index, Wait: wait})
	if got.err != nil || got.table.Index != table.Index || got.table.IndexReset || len(got.table.Locks) != 1 || got.took < wait {
		f.Errorf("a watch on an unchanged table returned %+v after %v, want the same table after the full wait", got, got.took)
	}
	// With a zero Wait, the watch returns immediately.
	got = <-f.watch(f.ctx(), b, cluster.Watch{Index: table.Index})
	if got.err != nil || len(got.table.Locks) != 1 || got.took > suiteTimeout/2 {
		f.Errorf("a watch with a zero Wait returned %+v, want the table immediately", got)
	}
	// A change ends the wait, whether the change happens before or during the watch.
	waiting := f.watch(f.ctx(), b, cluster.Watch{Index: table.Index, Wait: cluster.MaxWait})
	a.acquire(cluster.Done, 1)
	got = <-waiting
	lock, _ := got.table.Lock(1)
	if got.err != nil || lock.Holder != a.session || got.table.Index <= table.Index || got.table.IndexReset {
		f.Errorf("the watch returned %+v after a acquired lock 1, want a higher index and the lock held by a", got)
	}
	// The end of a session counts as a change.
	waiting = f.watch(f.ctx(), b, cluster.Watch{Index: got.table.Index, Wait: cluster.MaxWait})
	f.server.EndSession(f, a.session)
	got = <-waiting
	if lock, _ := got.table.Lock(1); got.err != nil || lock.Holder != "" || lock.Value.Epoch != 1001 {
		f.Errorf("the watch returned %+v after the session ended, want lock 1 free with epoch 1001", got)
	}
	// A watch returns when its context is done.
	ctx, cancel := context.WithCancel(f.Context())
	waiting = f.watch(ctx, b, cluster.Watch{Index: got.table.Index, Wait: cluster.MaxWait})
	cancel()
	f.wantErr("a canceled watch", (<-waiting).err, context.Canceled)
	short, cancel := context.WithTimeout(f.Context(), wait)
	defer cancel()
	end := <-f.watch(short, b, cluster.Watch{Index: got.table.Index, Wait: cluster.MaxWait})
	f.wantErr("a watch whose deadline expires", end.err, context.DeadlineExceeded)
	f.wantErr("a watch whose deadline expires", end.err, cluster.ErrUnreachable)
}

// testTableIndex checks that TableIndex waits for every kind of change, and agrees with Table.
func testTableIndex(f *fixture) {
	a := f.join("a")
	a.create(1, 2)
	for _, change := range []struct {
		what string
		make func()
	}{
		{"a lock was acquired", func() { a.acquire(cluster.Done, 1) }},
		{"a session ended", func() { f.server.EndSession(f, a.session) }},
		{"a lock was deleted", func() { f.server.DeleteLock(f, f.name, 2) }},
	} {
		w, woken := cluster.Watch{Index: f.table(a).Index, Wait: cluster.MaxWait}, make(chan uint64, 1)
		go func() {
			index, _ := a.TableIndex(f.ctx(), w) // the index is 0 after an error
			woken <- index
		}()
		f.settle()
		change.make()
		if got, want := <-woken, f.table(a).Index; got != want || got <= w.Index {
			f.Errorf("after %s, the index went from %d to %d, want %d", change.what, w.Index, got, want)
		}
	}
}

// testExcerpt checks that an excerpt equals the table, except for the omitted locks.
func testExcerpt(f *fixture) {
	a := f.join("a")
	if got, err := a.Excerpt(f.ctx(), []uint32{1}); err != nil || !reflect.DeepEqual(got, cluster.Table{}) {
		f.Errorf("Excerpt = %+v, %v before the first write; want an empty table", got, err)
	}
	_, established := a.Establish(f.ctx(), cluster.Record{})
	_, led := a.Lead(f.ctx(), a.session)
	_, placed := a.PutPlacement(f.ctx(), a.session, 0, []byte("placement"))
	_, stood := a.Stand(f.ctx(), "", cluster.Candidate{Node: "b", ID: 2})
	ordered := a.PutOrder(f.ctx(), "a", cluster.Order{Cordoned: true})
	if err := errors.Join(established, led, placed, stood, ordered, a.PutReplica(f.ctx(), "a", cluster.Replica{ID: 1})); err != nil {
		f.Fatal(err)
	}
	a.create(2, 100)
	a.holds(1)
	want := f.table(a)
	want.Locks = want.Locks[:2]
	var shards []uint32 // most of these locks do not exist
	for shard := range uint32(cluster.MaxExcerpt) {
		shards = append(shards, shard)
	}
	for _, when := range []string{"before", "after"} {
		if got, err := a.Excerpt(f.ctx(), shards); err != nil || !reflect.DeepEqual(got, want) {
			f.Errorf("Excerpt = %+v, %v %s an omitted lock was written; want %+v", got, err, when, want)
		}
		if when == "before" {
			a.acquire(cluster.Done, 100)
		}
	}
}

func testWatchMembers(f *fixture) {
	a := f.join("a")
	var members cluster.Members
	f.eventually("the member's health check passes", func() bool {
		var err error
		if members, err = a.Members(f.ctx(), cluster.Watch{}); err != nil {
			f.Fatal(err)
		}
		return len(passing(members)) == 1
	})
	changes := make(chan []string)
	go func() {
		defer close(changes)
		ctx, last := f.ctx(), members.Index
		for range 100 {
			got, err := a.Members(ctx, cluster.Watch{Index: last, Wait: cluster.MaxWait})
			if err != nil || got.IndexReset {
				f.Errorf("Members = %+v, %v; want no error and no index reset", got, err)
				return
			}
			last = got.Index
			if names := passing(got); len(names) == 2 {
				changes <- names
				return
			}
		}
	}()
	f.join("b")
	if got := <-changes; len(got) != 2 {
		f.Errorf("the watch reported the passing members %v after a second node joined, want two", got)
	}
}

// testRestoreBringsBack checks that restoring a snapshot lowers the indexes and returns a lock to
// a session that had lost the lock. So even if two reads of a lock find the same session and
// value, another session may have held the lock between the reads.
func testRestoreBringsBack(f *fixture) {
	a, b := f.join("a"), f.join("b")
	a.holds(1)
	a.create(2)
	before := f.table(b)
	restore := f.server.Save(f)
	f.server.EndSession(f, a.session)
	a.checkHeld(cluster.Gone, 1)
	b.acquire(cluster.Done, 2)
	after := f.table(b)
	if after.Index <= before.Index {
		f.Fatalf("the table's index went from %d to %d, want it to increase", before.Index, after.Index)
	}
	// A watch that reaches the server after the restore blocks for its full duration, and then
	// reports that the index was reset.
	waiting := f.watch(f.ctx(), b, cluster.Watch{Index: after.Index, Wait: suiteTimeout / 10})
	f.settle()
	restore(f)
	got := <-waiting
	if got.err != nil || !got.table.IndexReset || got.table.Index != before.Index {
		f.Errorf("the watch returned %+v after the restore, want IndexReset and the snapshot's index %d", got, before.Index)
	}
	for i, lock := range got.table.Locks {
		if lock != before.Locks[i] {
			f.Errorf("a lock is %+v after the restore, want %+v", lock, before.Locks[i])
		}
	}
	a.checkHeld(cluster.Done, 1)
	b.checkHeld(cluster.Gone, 2)
	b.acquire(cluster.Held, 1)
	b.acquire(cluster.Done, 2)
}

// settle pauses until a watch that was just started has very likely reached the server.
func (f *fixture) settle() {
	timer := time.NewTimer(200 * time.Millisecond)
	defer timer.Stop()
	<-timer.C
}

// testRestoreDropsDelay checks that a restore discards the lock-delay, so that a second owner can
// acquire the lock immediately.
func testRestoreDropsDelay(f *fixture) {
	a, b := f.joinWith("a", steadyCheck, time.Minute), f.join("b")
	a.create(1)
	restore := f.server.Save(f)
	a.acquire(cluster.Done, 1)
	f.server.EndSession(f, a.session)
	b.acquire(cluster.Delayed, 1)
	restore(f)
	b.acquire(cluster.Done, 1)
}

// testEmptied checks that all data is gone after the authority is wiped, and that the cluster can
// be established again with a new cluster record.
func testEmptied(f *fixture) {
	restore := f.server.Save(f)
	a := f.join("a")
	first, err := a.Establish(f.ctx(), cluster.Record{Base: 5})
	if err != nil {
		f.Fatal(err)
	}
	a.holds(1)
	before := f.table(a)
	restore(f)
	table, err := a.Table(f.ctx(), cluster.Watch{Index: before.Index, Wait: pollEvery})
	if err != nil || table.Record != nil || len(table.Locks) != 0 || !table.IndexReset {
		f.Fatalf("Table = %+v, %v after the authority was wiped; want an empty table with IndexReset", table, err)
	}
	a.checkHeld(cluster.Gone, 1)
	second, err := a.Establish(f.ctx(), cluster.Record{ClusterID: first.ClusterID, Base: 500})
	if err != nil || second.Base != 500 || second.ClusterID != first.ClusterID {
		f.Errorf("Establish = %+v, %v after the authority was wiped; want base 500 and the same cluster ID", second, err)
	}
	a.create(1)
	_, err = a.Acquire(f.ctx(), a.session, a.writes(1))
	f.wantErr("acquire", err, cluster.ErrSessionLost)
}
