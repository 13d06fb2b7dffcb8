package clustertest

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/cluster"
)

// testLocks creates, acquires, checks and releases more locks than fit in one transaction.
func testLocks(f *fixture) {
	a, b := f.join("a"), f.join("b")
	all := shardRange(0, 150)
	some := shardRange(100, 200)
	a.create(all...)
	results, err := b.Create(f.ctx(), b.writes(some...))
	if err != nil {
		f.Fatalf("create: %v", err)
	}
	f.wantEach("create", results, some, func(s uint32) cluster.Verdict {
		if s < 150 {
			return cluster.Moved
		}
		return cluster.Done
	})
	for _, lock := range f.table(a).Locks {
		if lock.Holder != "" || lock.Damaged || lock.Value.Epoch != uint64(lock.Shard)+1000 {
			f.Errorf("a newly created lock is %+v, want it free, undamaged and with epoch 1000 plus its shard", lock)
		}
	}
	results = a.acquire(cluster.Done, all...)
	table := f.table(b)
	if len(table.Locks) != 200 {
		f.Fatalf("the table has %d locks, want 200", len(table.Locks))
	}
	for i, r := range results {
		if lock := table.Locks[i]; lock.Shard != r.Shard || lock.Index != r.Index || lock.Holder != a.session {
			f.Errorf("Acquire returned %+v, but the table has %+v; want the same shard and index, held by the acquiring session", r, lock)
		}
	}
	a.checkHeld(cluster.Done, all...)
	b.checkHeld(cluster.Gone, all...)
	b.acquire(cluster.Held, all...)
	a.release(cluster.Done, all[:75]...)
	b.acquire(cluster.Done, all[:75]...)
	results, err = a.CheckHeld(f.ctx(), a.session, some)
	f.want("check", results[:50], err, some[:50], cluster.Done)
	f.want("check", results[50:], err, some[50:], cluster.Gone)
	for _, none := range []func() ([]cluster.Result, error){
		func() ([]cluster.Result, error) { return a.Create(f.ctx(), nil) },
		func() ([]cluster.Result, error) { return a.Acquire(f.ctx(), a.session, nil) },
		func() ([]cluster.Result, error) { return a.Release(f.ctx(), a.session, nil) },
		func() ([]cluster.Result, error) { return a.CheckHeld(f.ctx(), a.session, nil) },
	} {
		if results, err := none(); err != nil || len(results) != 0 {
			f.Errorf("a call with no locks returned %v, %v; want no results and no error", results, err)
		}
	}
}

func testLockValues(f *fixture) {
	a, b := f.join("a"), f.join("b")
	a.holds(65535)
	clean := cluster.LockValue{
		Epoch: 1<<64 - 1, Owner: a.self.Incarnation,
		Clean: cluster.CleanRelease{Receiver: b.self.Incarnation, Handoff: cluster.HandoffID{9}},
	}
	locks := a.writes(65535)
	locks[0].Value = clean
	results, err := a.Release(f.ctx(), a.session, locks)
	f.want("release", results, err, []uint32{65535}, cluster.Done)
	table := f.table(b)
	if lock, _ := table.Lock(65535); lock.Value != clean || lock.Holder != "" || lock.Index != results[0].Index {
		f.Errorf("the lock is %+v after a clean release, want it free, with the value and index of the release", lock)
	}
	b.acquire(cluster.Done, 65535)
	table = f.table(a)
	if lock, _ := table.Lock(65535); lock.Value.Clean != (cluster.CleanRelease{}) || lock.Holder != b.session {
		f.Errorf("the lock is %+v after b acquired it, want it held by b with the clean release cleared", lock)
	}
}

// testAcquireIsGuarded requests a mix of available and unavailable locks. Each lock gets its own
// verdict, and an unavailable lock does not prevent the other locks from being acquired.
func testAcquireIsGuarded(f *fixture) {
	a, b := f.join("a"), f.join("b")
	shards := shardRange(0, 70)
	a.create(shards...)
	before := b.writes(shards...)
	a.acquire(cluster.Done, 1, 40)
	a.acquire(cluster.Done, 2)
	a.release(cluster.Done, 2)
	missing := cluster.LockWrite{Shard: 99, Index: before[0].Index}
	results, err := b.Acquire(f.ctx(), b.session, append(before, missing))
	if err != nil {
		f.Fatal(err)
	}
	f.wantEach("acquire", results, append(shards, 99), func(s uint32) cluster.Verdict {
		switch s {
		case 1, 40:
			return cluster.Held
		case 2, 99:
			return cluster.Moved
		default:
			return cluster.Done
		}
	})
	// An acquisition that arrives twice takes effect once, because its index is outdated the
	// second time.
	results, err = b.Acquire(f.ctx(), b.session, before[:1])
	f.want("acquire again", results, err, shards[:1], cluster.Moved)
	// The holder can rewrite its lock at the current index.
	rewrite := b.writes(0)
	rewrite[0].Value.Epoch = 5000
	results, err = b.Acquire(f.ctx(), b.session, rewrite)
	f.want("rewrite", results, err, shards[:1], cluster.Done)
	table := f.table(b)
	if lock, _ := table.Lock(0); lock.Value.Epoch != 5000 || lock.Holder != b.session || lock.Index != results[0].Index {
		f.Errorf("the lock is %+v after the rewrite, want it held by b with epoch 5000 and the index of the rewrite", lock)
	}
	b.checkHeld(cluster.Done, 0)
	// Writing the same value again succeeds, and does not change the index.
	rewrite[0].Index = results[0].Index
	again, err := b.Acquire(f.ctx(), b.session, rewrite)
	f.want("rewrite again", again, err, shards[:1], cluster.Done)
	if again[0].Index != results[0].Index {
		f.Errorf("the index is %d after the same value was written again, want it to remain %d", again[0].Index, results[0].Index)
	}
}

// testReleaseIsGuarded checks that a release applies only to a lock that the session holds at the
// given index.
func testReleaseIsGuarded(f *fixture) {
	a, b := f.join("a"), f.join("b")
	a.holds(1, 2, 3)
	old := a.writes(1)
	rewrite := a.writes(1)
	rewrite[0].Value.Epoch = 5000
	results, err := a.Acquire(f.ctx(), a.session, rewrite)
	f.want("rewrite", results, err, []uint32{1}, cluster.Done)
	// A release that arrives late must not undo a later write.
	results, err = a.Release(f.ctx(), a.session, append(old, a.writes(2)...))
	if err != nil {
		f.Fatal(err)
	}
	f.wantEach("release", results, []uint32{1, 2}, func(s uint32) cluster.Verdict {
		return map[uint32]cluster.Verdict{1: cluster.Moved, 2: cluster.Done}[s]
	})
	a.checkHeld(cluster.Done, 1, 3)
	a.release(cluster.Gone, 2)
	b.release(cluster.Gone, 3)
	a.checkHeld(cluster.Done, 1, 3)
}

// testRace makes several nodes acquire the same locks concurrently. Each lock must have exactly
// one winner.
func testRace(f *fixture) {
	const nodes = 4
	shards := shardRange(0, 100)
	f.join("creator").create(shards...)
	var members []*node
	for range nodes {
		members = append(members, f.join("n"))
	}
	var wins [100]atomic.Int32
	together(nodes, func(i int) {
		locks := members[i].writes(shards...)
		// The nodes request the locks in opposite orders, so that they collide in the middle of
		// the list.
		if i%2 == 1 {
			slices.Reverse(locks)
		}
		results, err := members[i].Acquire(f.ctx(), members[i].session, locks)
		if err != nil {
			f.Errorf("acquire: %v", err)
		}
		for _, r := range results {
			if r.Verdict == cluster.Done {
				wins[r.Shard].Add(1)
			}
		}
	})
	for shard := range wins {
		if n := wins[shard].Load(); n != 1 {
			f.Errorf("the lock of shard %d was acquired by %d nodes, want exactly one", shard, n)
		}
	}
}

func testNoSession(f *fixture) {
	a := f.join("a")
	a.create(1)
	f.server.EndSession(f, a.session)
	for _, s := range []cluster.Session{"", a.session} {
		results, err := a.Acquire(f.ctx(), s, a.writes(1))
		f.wantErr("acquire", err, cluster.ErrSessionLost)
		if len(results) != 1 || results[0].Verdict != cluster.Refused {
			f.Errorf("Acquire without a live session returned %v, want one result with verdict refused", results)
		}
	}
	_, err := a.Lead(f.ctx(), a.session)
	f.wantErr("lead", err, cluster.ErrSessionLost)
	// A free lock must not count as held by the empty session.
	results, err := a.CheckHeld(f.ctx(), "", []uint32{1})
	f.wantErr("check", err, cluster.ErrSessionLost)
	if len(results) != 1 || results[0].Verdict != cluster.Refused {
		f.Errorf("CheckHeld with an empty session returned %v, want one result with verdict refused", results)
	}
	_, err = a.Release(f.ctx(), "", a.writes(1))
	f.wantErr("release", err, cluster.ErrSessionLost)
	a.checkHeld(cluster.Gone, 1)
	if err := a.Leave(f.ctx(), a.session); err != nil {
		f.Errorf("leave without a session: %v", err)
	}
}

// testLockDelay checks that a lock whose session was lost cannot be acquired for the session's
// lock-delay, whereas an ordinary free lock can.
func testLockDelay(f *fixture) {
	const delay = 3 * time.Second
	a, b := f.joinWith("a", steadyCheck, delay), f.join("b")
	a.holds(1)
	a.create(2)
	ended := time.Now()
	f.server.EndSession(f, a.session)
	results, err := b.Acquire(f.ctx(), b.session, b.writes(1, 2))
	if err != nil {
		f.Fatal(err)
	}
	f.wantEach("acquire", results, []uint32{1, 2}, func(s uint32) cluster.Verdict {
		return map[uint32]cluster.Verdict{1: cluster.Delayed, 2: cluster.Done}[s]
	})
	f.eventually("the lock can be acquired", func() bool {
		results, err := b.Acquire(f.ctx(), b.session, b.writes(1))
		return err == nil && results[0].Verdict == cluster.Done
	})
	if took := time.Since(ended); took < delay {
		f.Errorf("the lock was acquired %v after its session ended, want at least the lock-delay of %v", took, delay)
	}
}

// testReleaseHasNoDelay checks that a released lock can be acquired immediately.
func testReleaseHasNoDelay(f *fixture) {
	a, b := f.joinWith("a", steadyCheck, time.Minute), f.join("b")
	a.holds(1)
	a.release(cluster.Done, 1)
	b.acquire(cluster.Done, 1)
}

// testDeletedLock checks that deleting a key takes the lock from its holder immediately, without a
// lock-delay, and that CheckHeld notices.
func testDeletedLock(f *fixture) {
	a, b := f.joinWith("a", steadyCheck, time.Minute), f.join("b")
	a.holds(1, 2, 3)
	f.server.DeleteLock(f, f.name, 2)
	results, err := a.CheckHeld(f.ctx(), a.session, []uint32{1, 2, 3})
	if err != nil {
		f.Fatal(err)
	}
	f.wantEach("check", results, []uint32{1, 2, 3}, func(s uint32) cluster.Verdict {
		return map[uint32]cluster.Verdict{1: cluster.Done, 2: cluster.Gone, 3: cluster.Done}[s]
	})
	if table := f.table(b); len(table.Locks) != 2 {
		f.Errorf("the locks are %+v after lock 2 was deleted, want two locks", table.Locks)
	}
	b.holds(2)
	a.checkHeld(cluster.Gone, 2)
	f.server.EndSession(f, a.session)
	b.checkHeld(cluster.Done, 2)
}

// testLead checks that there is one leader at a time, and that another node can lead as soon as
// the leader leaves.
func testLead(f *fixture) {
	a, b := f.join("a"), f.join("b")
	leads := func(n *node, want bool) {
		f.Helper()
		if got, err := n.Lead(f.ctx(), n.session); got != want || err != nil {
			f.Errorf("Lead by %s = %v, %v; want no error, and true only if no other node is the leader", n.self.Name, got, err)
		}
	}
	leads(a, true)
	leads(a, true)
	leads(b, false)
	if table := f.table(b); table.Leader != a.session || len(table.Locks) != 0 {
		f.Errorf("the table is %+v, want a's session as the leader and no locks", table)
	}
	if err := a.Leave(f.ctx(), a.session); err != nil {
		f.Fatal(err)
	}
	leads(b, true) // succeeds immediately, because Leave gives up leadership
	if err := a.Leave(f.ctx(), a.session); err != nil {
		f.Errorf("leave again: %v", err)
	}
	leads(b, true)
}

func testPlacement(f *fixture) {
	a, b := f.join("a"), f.join("b")
	put := func(n *node, index uint64, value string) (uint64, error) {
		return n.PutPlacement(f.ctx(), n.session, index, []byte(value))
	}
	_, err := put(a, 0, "too early")
	f.wantErr("PutPlacement while there is no leader", err, cluster.ErrIndexMoved)
	if leads, err := a.Lead(f.ctx(), a.session); !leads || err != nil {
		f.Fatalf("Lead = %v, %v; want true, nil", leads, err)
	}
	opaque := "\x00\xff{\"\n"
	first, err := put(a, 0, opaque)
	if err != nil || first == 0 {
		f.Fatalf("the first PutPlacement = %d, %v; want a non-zero index", first, err)
	}
	if p := f.table(b).Placement; string(p.Value) != opaque || p.Index != first {
		f.Errorf("the placement is %+v, want the value that was written and index %d", p, first)
	}
	_, err = put(a, 0, "again")
	f.wantErr("PutPlacement with index 0 when a placement exists", err, cluster.ErrIndexMoved)
	second, err := put(a, first, "second")
	if err != nil || second <= first {
		f.Errorf("the second PutPlacement returned index %d (the first returned %d) and error %v, want a higher index and no error", second, first, err)
	}
	_, err = put(a, first, "third")
	f.wantErr("PutPlacement with a stale index", err, cluster.ErrIndexMoved)
	_, err = put(b, second, "b's")
	f.wantErr("PutPlacement by a node that is not the leader", err, cluster.ErrIndexMoved)
	_, err = a.PutPlacement(f.ctx(), "", second, nil)
	f.wantErr("PutPlacement without a session", err, cluster.ErrSessionLost)
	if p := f.table(b).Placement; string(p.Value) != "second" || p.Index != second {
		f.Errorf("the placement is %+v after the rejected writes, want the value and index of the second write", p)
	}
}

// testRecord checks that the cluster record can be replaced only with the leader's session and the
// current index.
func testRecord(f *fixture) {
	a, b := f.join("a"), f.join("b")
	r, err := a.Establish(f.ctx(), cluster.Record{Shards: 64})
	if err != nil {
		f.Fatalf("establish: %v", err)
	}
	next := r
	next.Protocol, next.Features = 2, cluster.NewFeatures("tasks", "feeds")
	next.NotUpgraded = "n1 n,2"
	f.wantErr("PutRecord while there is no leader", a.PutRecord(f.ctx(), a.session, next), cluster.ErrIndexMoved)
	if leads, err := a.Lead(f.ctx(), a.session); !leads || err != nil {
		f.Fatalf("Lead = %v, %v; want true, nil", leads, err)
	}
	f.wantErr("PutRecord by a node that is not the leader", b.PutRecord(f.ctx(), b.session, next), cluster.ErrIndexMoved)
	f.wantErr("PutRecord without a session", a.PutRecord(f.ctx(), "", next), cluster.ErrSessionLost)
	if err := b.PutRecord(f.ctx(), f.table(b).Leader, next); err != nil {
		f.Fatalf("PutRecord by another node with the leader's session: %v", err)
	}
	f.wantErr("PutRecord with a stale index", a.PutRecord(f.ctx(), a.session, r), cluster.ErrIndexMoved)
	now := f.table(b).Record
	if now == nil || now.Index <= r.Index {
		f.Fatalf("the record is %+v after PutRecord, want a record with a higher index", now)
	}
	next.Index = now.Index
	if *now != next {
		f.Errorf("the record is %+v, want %+v", now, next)
	}
	if _, err := b.Establish(f.ctx(), cluster.Record{Protocol: 1}); !errors.Is(err, cluster.ErrRecord) {
		f.Errorf("Establish with protocol 1 in a cluster with protocol 2: got error %v, want ErrRecord", err)
	}
}

// testContexts checks that no call outlives its context.
func testContexts(f *fixture) {
	a := f.join("a")
	a.create(1)
	locks := a.writes(1)
	ctx, cancel := context.WithCancel(f.Context())
	cancel()
	_, errTable := a.Table(ctx, cluster.Watch{})
	_, errMembers := a.Members(ctx, cluster.Watch{})
	_, errEstablish := a.Establish(ctx, cluster.Record{})
	_, errLead := a.Lead(ctx, a.session)
	_, errPut := a.PutPlacement(ctx, a.session, 0, nil)
	_, errJoin := a.Join(ctx, a.self, delay)
	_, errCheck := a.CheckHeld(ctx, a.session, []uint32{1})
	_, errAcquire := a.Acquire(ctx, a.session, locks)
	_, errRelease := a.Release(ctx, a.session, locks)
	results, errCreate := a.Create(ctx, []cluster.LockWrite{{Shard: 2}})
	for what, err := range map[string]error{
		"table": errTable, "members": errMembers, "establish": errEstablish, "lead": errLead, "placement": errPut,
		"join": errJoin, "check": errCheck, "acquire": errAcquire, "release": errRelease, "create": errCreate,
		"keep alive": a.KeepAlive(ctx, a.session), "leave": a.Leave(ctx, a.session),
	} {
		f.wantErr(what, err, context.Canceled)
	}
	if len(results) != 1 || results[0].Shard != 2 || results[0].Verdict != cluster.Unknown {
		f.Errorf("Create with a canceled context returned %v, want one result for shard 2 with verdict unknown", results)
	}
	late, cancel := context.WithDeadline(f.Context(), time.Now())
	defer cancel()
	_, err := a.Table(late, cluster.Watch{})
	f.wantErr("Table with an expired deadline", err, cluster.ErrUnreachable)
	f.wantErr("Table with an expired deadline", err, context.DeadlineExceeded)
	a.acquire(cluster.Done, 1)
}

// testOrders checks that an operator's order stays stored under the node's name until the order is
// cleared.
func testOrders(f *fixture) {
	a, b := f.join("a"), f.join("b")
	if _, err := a.Establish(f.ctx(), cluster.Record{Shards: 64}); err != nil {
		f.Fatalf("establish: %v", err)
	}
	const odd = "node/1?x=%2F#"
	want := map[string]cluster.Order{odd: {Cordoned: true}, "gone": {Cordoned: true, Drains: cluster.NewIncarnation()}}
	for node, o := range want {
		if err := a.PutOrder(f.ctx(), node, o); err != nil {
			f.Fatalf("PutOrder for node %s: %v", node, err)
		}
	}
	if got := f.table(b).Orders; !maps.Equal(got, want) {
		f.Errorf("the orders are %+v, want %+v", got, want)
	}
	for range 2 { // clearing a missing order is not an error
		if err := b.PutOrder(f.ctx(), odd, cluster.Order{}); err != nil {
			f.Fatalf("clearing an order: %v", err)
		}
	}
	delete(want, odd)
	if got := f.table(b).Orders; !maps.Equal(got, want) {
		f.Errorf("the orders are %+v after one was cleared, want %+v", got, want)
	}
}
