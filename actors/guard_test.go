package actors_test

import (
	"errors"
	"math/rand/v2"
	"reflect"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/reach"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

func under(lock string, token uint64) handles.Guard { return handles.Guard{Lock: lock, Token: token} }

// TestGuards checks the rules for fencing tokens. The second round discards everything that is not
// durable before each step.
func TestGuards(t *testing.T) {
	t.Parallel()
	three := int64(3)
	for _, crash := range []bool{false, true} {
		r := newRig(t, newFaultStore(), withMaps)
		k := r.counter("k")
		for i, step := range []struct {
			what  string
			do    func() error
			fails error
		}{
			{"unguarded", func() error { return second(k.Add(t.Context(), 1)) }, nil},
			{"the first token", func() error { return second(k.Guarded(under("l", 5)).Add(t.Context(), 1)) }, nil},
			{"the same", func() error { return second(k.Guarded(under("l", 5)).Set(t.Context(), 1)) }, nil},
			{"a lower one", func() error { return second(k.Guarded(under("l", 4)).Add(t.Context(), 1)) }, failure.FencedToken},
			{"another lock", func() error { return second(k.Guarded(under("m", 1)).GetAndSet(t.Context(), 1)) }, nil},
			{"unguarded again", func() error { return second(k.Add(t.Context(), 1)) }, nil},
			{"a higher one that the handler refuses", func() error {
				_, err := k.Guarded(under("l", 9)).AddBounded(t.Context(), 10, handles.AddOptions{Max: &three})
				return err
			}, failure.Limit},
			{"is not noted", func() error { return second(k.Guarded(under("l", 6)).Reset(t.Context())) }, nil},
			{"survives a reset", func() error { return second(k.Guarded(under("l", 5)).Add(t.Context(), 1)) }, failure.FencedToken},
			{"one that changes nothing", func() error { return second(k.Guarded(under("l", 7)).Add(t.Context(), 0)) }, nil},
			{"is noted", func() error { return second(k.Guarded(under("l", 6)).Expire(t.Context(), time.Hour)) }, failure.FencedToken},
			{"the highest of all", func() error { return second(k.Guarded(under("l", 1<<64-1)).Add(t.Context(), 1)) }, nil},
			{"keeps others out", func() error { return second(k.Guarded(under("l", 1<<64-2)).Add(t.Context(), 1)) }, failure.FencedToken},
			{"another key", func() error { return second(r.counter("j").Guarded(under("l", 1)).Add(t.Context(), 1)) }, nil},
			{"another kind", func() error {
				_, err := r.entry("k").Guarded(under("l", 3)).Put(t.Context(), nil, handles.PutOptions{})
				return err
			}, nil},
			{"an entry that is gone", func() error { return second(r.entry("k").Guarded(under("l", 4)).Delete(t.Context())) }, nil},
			{"remembers", func() error {
				_, _, err := r.entry("k").Guarded(under("l", 3)).CompareAndSwap(t.Context(), 0, nil)
				return err
			}, failure.FencedToken},
			{"no lock", func() error { return second(k.Guarded(under("", 1)).Add(t.Context(), 1)) }, failure.InvalidField},
			{"no token", func() error { return second(k.Guarded(under("l", 0)).Add(t.Context(), 1)) }, failure.InvalidField},
			{"a lock that is no key", func() error { return second(k.Guarded(under("\xff", 1)).Add(t.Context(), 1)) }, failure.InvalidField},
		} {
			if crash {
				r.Crash(r.shardOf("k"))
			}
			if err := step.do(); !errors.Is(err, step.fails) || failure.OutcomeOf(err) != failure.NotDone {
				t.Errorf("crash %v, step %d, %s: %v, want %v", crash, i, step.what, err, step.fails)
			}
		}
		if got, err := k.Get(t.Context()); got != 1 || err != nil {
			t.Errorf("crash %v: %d, %v at the end", crash, got, err)
		}
	}
}

func second[T any](_ T, err error) error { return err }

// TestGuardOfARepeat checks that a retry gets the first result even if its token has become stale,
// and that another lock or a missing guard counts as a different request.
func TestGuardOfARepeat(t *testing.T) {
	t.Parallel()
	r := newRig(t, newFaultStore())
	k, id := r.counter("k"), r.mustOpen(t, "k")
	numbered := func(number, token uint64) (int64, error) {
		var reply quernv1.CounterServiceAddResponse
		_, err := r.Runtime.Invoke(t.Context(), r.shardOf("k"), &actors.Operation{
			Kind: "counter", Key: "k", Session: invoke.Session{ID: id, Number: number},
			Guard: &handles.Guard{Lock: "l", Token: token}, Command: plus(1), Reply: &reply,
		})
		return reply.GetValue(), err
	}
	for range 3 {
		if got, err := k.IdempotencyKey("a").Guarded(under("l", 5)).Add(t.Context(), 1); got != 1 || err != nil {
			t.Errorf("%d, %v", got, err)
		}
		if got, err := numbered(1, 6); got != 2 || err != nil {
			t.Errorf("%d, %v", got, err)
		}
		if _, err := numbered(2, 5); !errors.Is(err, failure.FencedToken) {
			t.Error(err)
		}
		if err := second(k.IdempotencyKey("b").Guarded(under("l", 5)).Add(t.Context(), 1)); !errors.Is(err, failure.FencedToken) {
			t.Error(err)
		}
		if err := second(k.IdempotencyKey("a").Guarded(under("m", 5)).Add(t.Context(), 1)); !errors.Is(err, failure.IDReused) {
			t.Error(err)
		}
		if err := second(k.IdempotencyKey("a").Add(t.Context(), 1)); !errors.Is(err, failure.IDReused) {
			t.Error(err)
		}
		r.Crash(r.shardOf("k"))
	}
}

// TestGuardAtTheGate checks that a write is not refused because of a higher token until that token
// is durable, and that a rejected commit leaves no token behind.
func TestGuardAtTheGate(t *testing.T) {
	t.Parallel()
	store := newFaultStore()
	r := newRig(t, store)
	k := r.counter("k")
	if err := second(k.Guarded(under("l", 1)).Add(t.Context(), 1)); err != nil {
		t.Fatal(err)
	}
	drainSignals(store.began)
	hold := make(chan struct{})
	store.set(func(f *faultStore) {
		f.hold, f.verdict = hold, func(storage.Batch) storage.Status { return storage.Refused }
	})
	write := func(token uint64) func() (int64, error) {
		return func() (int64, error) { return k.Guarded(under("l", token)).Add(t.Context(), 0) }
	}
	higher := begin(write(9))
	<-store.began
	lower := begin(write(5))
	await(r, "k", 2)
	unanswered(t, "the higher token", higher)
	unanswered(t, "the refusal", lower)
	store.set(func(f *faultStore) { f.hold, f.verdict = nil, nil })
	close(hold)
	if got := <-higher; !errors.Is(got.err, failure.Overloaded) {
		t.Errorf("%+v", got)
	}
	if got := <-lower; got != (answer{1, nil}) {
		t.Errorf("the lower token, where the higher one was undone: %+v", got)
	}
	if err := second(write(4)()); !errors.Is(err, failure.FencedToken) {
		t.Error(err)
	}
}

// TestGuardsOfAKeyAreBounded checks that the least recently used lock is forgotten, but only after
// that lock has been unused for a week.
func TestGuardsOfAKeyAreBounded(t *testing.T) {
	t.Parallel()
	store, ahead := faultstore.Durable(1), time.Duration(0)
	r := newRig(t, store)
	write := func(lock int, token uint64) error {
		return second(r.counter("k").Guarded(under(strconv.Itoa(lock), token)).Add(t.Context(), 1))
	}
	fourDaysLater := func() {
		ahead += 4 * 24 * time.Hour
		startClocksAhead(store, ahead)
		r.Crash(r.shardOf("k"))
	}
	for lock := range actors.GuardLimit {
		if err := write(lock, 7); err != nil {
			t.Fatal(err)
		}
	}
	if err := write(actors.GuardLimit, 7); !errors.Is(err, failure.Overloaded) {
		t.Errorf("one too many: %v", err)
	}
	fourDaysLater()
	for lock := range actors.GuardLimit {
		if lock == 3 {
			continue
		}
		if err := write(lock, 7); err != nil {
			t.Fatal(err)
		}
	}
	if err := write(actors.GuardLimit, 7); !errors.Is(err, failure.Overloaded) {
		t.Errorf("all were used within a week: %v", err)
	}
	fourDaysLater()
	if err := write(3, 6); !errors.Is(err, failure.FencedToken) {
		t.Errorf("before it gives way: %v", err)
	}
	if err := write(actors.GuardLimit, 7); err != nil {
		t.Errorf("the oldest is old: %v", err)
	}
	if err := write(actors.GuardLimit+1, 7); !errors.Is(err, failure.Overloaded) {
		t.Errorf("no other is: %v", err)
	}
	for lock := range actors.GuardLimit + 1 {
		if err := write(lock, 6); lock != 3 && !errors.Is(err, failure.FencedToken) {
			t.Errorf("lock %d: %v", lock, err)
		}
	}
}

// TestGuardsAgainstTwin compares random writes with a model of the highest tokens, with evictions,
// crashes and rejected commits in between.
func TestGuardsAgainstTwin(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, tier.Size(6, 20)) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		store := newFaultStore()
		r := newRig(t, store, withResidents(64))
		highest, values := map[string]uint64{}, map[string]int64{}
		for step := range 400 {
			key, lock, token := "k"+strconv.Itoa(rnd.IntN(3)), strconv.Itoa(rnd.IntN(3)), 1+rnd.Uint64N(20)
			fails := rnd.IntN(8) == 0
			if fails {
				store.set(func(f *faultStore) { f.verdict = func(storage.Batch) storage.Status { return storage.Refused } })
			}
			got, err := r.counter(key).Guarded(under(lock, token)).Add(t.Context(), 1)
			store.set(func(f *faultStore) { f.verdict = nil })
			mark := key + "/" + lock
			switch {
			case token < highest[mark]:
				if !errors.Is(err, failure.FencedToken) {
					t.Fatalf("seed %d, step %d: token %d under %d: %d, %v", seed, step, token, highest[mark], got, err)
				}
			case fails:
				if !errors.Is(err, failure.Overloaded) {
					t.Fatalf("seed %d, step %d: %d, %v", seed, step, got, err)
				}
			default:
				highest[mark] = token
				values[key]++
				if got != values[key] || err != nil {
					t.Fatalf("seed %d, step %d: %d, %v, want %d", seed, step, got, err, values[key])
				}
			}
			switch rnd.IntN(20) {
			case 0:
				r.Crash(r.shardOf(key))
			case 1:
				for i := range 8 {
					_, _ = r.counter("{" + key + "}" + strconv.Itoa(i)).Get(t.Context())
				}
			}
		}
		reach.Want(t, r.Metrics(), reach.Eviction)
	}
}

// TestGuardsAreKeptApart checks that the tokens have a separate record, which unguarded writes
// neither read nor write.
func TestGuardsAreKeptApart(t *testing.T) {
	t.Parallel()
	r := newRig(t, newFaultStore())
	before := r.records(t, "k")
	for _, step := range []struct {
		do      func() error
		records int
	}{
		{func() error { return second(r.counter("k").Add(t.Context(), 1)) }, 1},
		{func() error { return second(r.counter("k").Guarded(under("l", 1)).Add(t.Context(), 1)) }, 2},
		{func() error { return second(r.counter("k").Guarded(under("m", 1)).Add(t.Context(), 1)) }, 2},
		{func() error { return second(r.counter("k").Reset(t.Context())) }, 1},
	} {
		if err := step.do(); err != nil {
			t.Fatal(err)
		}
		if n := r.records(t, "k") - before; n != step.records {
			t.Errorf("%d records, want %d", n, step.records)
		}
	}
}

// TestLockGuards checks the rules for fencing tokens when operations on one lock are guarded by
// another lock. The second round discards everything that is not durable before each step.
func TestLockGuards(t *testing.T) {
	t.Parallel()
	for _, crash := range []bool{false, true} {
		r := newRig(t, newFaultStore(), withLock)
		l := r.lock("k")
		token := r.hold(t, "k", "a", time.Hour)
		acquire := func(owner string, under handles.Guard) error {
			return second(l.Guarded(under).Grant(t.Context(), handles.LockOptions{Owner: owner, TTL: time.Hour, Wait: -1}))
		}
		for i, step := range []struct {
			what  string
			do    func() error
			fails error
		}{
			{"renew", func() error { return l.Guarded(under("l", 5)).Renew(t.Context(), token, time.Hour) }, nil},
			{"renew, the same", func() error { return l.Guarded(under("l", 5)).Renew(t.Context(), token, time.Hour) }, nil},
			{"renew, lower", func() error { return l.Guarded(under("l", 4)).Renew(t.Context(), token, time.Minute) }, failure.FencedToken},
			{"acquire again, lower", func() error { return acquire("a", under("l", 4)) }, failure.FencedToken},
			{"a try, lower", func() error { return acquire("b", under("l", 4)) }, failure.FencedToken},
			{"a try that is in vain", func() error { return acquire("b", under("l", 6)) }, nil},
			{"is noted", func() error { return acquire("b", under("l", 5)) }, failure.FencedToken},
			{"what the handler refuses", func() error { return l.Guarded(under("l", 9)).Release(t.Context(), token+1) }, failure.NotHolder},
			{"is not noted", func() error { return l.Guarded(under("l", 6)).Renew(t.Context(), token, time.Hour) }, nil},
			{"release, lower", func() error { return l.Guarded(under("l", 5)).Release(t.Context(), token) }, failure.FencedToken},
			{"release by name, lower", func() error { return l.Guarded(under("l", 5)).ReleaseOwner(t.Context(), "a") }, failure.FencedToken},
			{"force, lower", func() error { return second(l.Guarded(under("l", 5)).ForceRelease(t.Context(), "why")) }, failure.FencedToken},
			{"another lock's guard", func() error { return l.Guarded(under("m", 1)).Renew(t.Context(), token, time.Hour) }, nil},
			{"no token", func() error { return l.Guarded(under("l", 0)).Release(t.Context(), token) }, failure.InvalidField},
			{"no lock", func() error { return acquire("a", under("", 7)) }, failure.InvalidField},
			{"release", func() error { return l.Guarded(under("l", 7)).Release(t.Context(), token) }, nil},
			{"a free lock remembers", func() error { return acquire("c", under("l", 6)) }, failure.FencedToken},
			{"acquire", func() error { return acquire("c", under("l", 8)) }, nil},
			{"force", func() error { return second(l.Guarded(under("l", 9)).ForceRelease(t.Context(), "why")) }, nil},
			{"keeps others out", func() error { return acquire("d", under("l", 8)) }, failure.FencedToken},
			{"unguarded", func() error { return second(l.Grant(t.Context(), handles.LockOptions{Owner: "e", Wait: -1})) }, nil},
		} {
			if crash {
				r.Crash(r.shardOf("k"))
			}
			before := r.durableLock(t, "k")
			if err := step.do(); !errors.Is(err, step.fails) || failure.OutcomeOf(err) != failure.NotDone {
				t.Errorf("crash %v, step %d, %s: %v, want %v", crash, i, step.what, err, step.fails)
			}
			if after := r.durableLock(t, "k"); step.fails != nil && !reflect.DeepEqual(before, after) {
				t.Errorf("crash %v, step %d, %s: refused, and it went from %+v to %+v", crash, i, step.what, before, after)
			}
		}
	}
}

// durableLock returns the state of a lock, without the remaining time of its leases.
func (r *rig) durableLock(t *testing.T, key string) handles.LockInfo {
	t.Helper()
	info, err := r.lock(key).Get(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for i := range info.Holders {
		info.Holders[i].TTL = 0
	}
	return info
}

// beginGuarded starts a guarded request for a lock on a new goroutine.
func (r *rig) beginGuarded(t *testing.T, key, owner string, g handles.Guard) <-chan grant {
	t.Helper()
	got := make(chan grant, 1)
	go func() {
		g, err := r.lock(key).Guarded(g).Grant(t.Context(), handles.LockOptions{Owner: owner, TTL: time.Minute, Wait: time.Hour})
		got <- grant{g, err}
	}()
	return got
}

// TestGuardOfAWait checks that a guard is recorded when a wait starts, and checked again when the
// wait ends. A waiter that fails the second check leaves nothing behind, so the lock passes to the
// next waiter immediately.
func TestGuardOfAWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, newFaultStore(), withLock)
		l := r.lock("k")
		token := r.hold(t, "k", "holder", time.Hour)
		late := r.beginGuarded(t, "k", "late", under("l", 5))
		r.awaitParked("k", 1)
		if err := l.Guarded(under("l", 4)).Renew(t.Context(), token, time.Hour); !errors.Is(err, failure.FencedToken) {
			t.Errorf("below the token of one who waits: %v", err)
		}
		same := r.beginGuarded(t, "k", "late", under("l", 5))
		r.awaitParked("k", 2)
		next := r.beginGuarded(t, "k", "next", under("l", 6))
		r.awaitParked("k", 3)
		began := time.Now()
		if err := l.Release(t.Context(), token); err != nil {
			t.Fatal(err)
		}
		for _, wait := range []<-chan grant{late, same} {
			if g := <-wait; !errors.Is(g.err, failure.FencedToken) || failure.OutcomeOf(g.err) != failure.NotDone {
				t.Errorf("the lock was given on meanwhile: %+v", g)
			}
		}
		if g := <-next; g.err != nil || !g.Held || time.Since(began) > time.Second {
			t.Errorf("the next one: %+v after %v", g, time.Since(began))
		}
		if info := r.durableLock(t, "k"); info.Holds != 1 || info.Waiters != 0 {
			t.Errorf("%+v", info)
		}
	})
}

// TestGuardOfAWaitSurvivesACrash checks that a waiter's token is committed together with its
// position in the queue.
func TestGuardOfAWaitSurvivesACrash(t *testing.T) {
	t.Parallel()
	r := newRig(t, newFaultStore(), withLock)
	token := r.hold(t, "k", "holder", time.Hour)
	wait := r.beginGuarded(t, "k", "waits", under("l", 5))
	r.awaitParked("k", 1)
	r.Crash(r.shardOf("k"))
	r.awaitParked("k", 1)
	l := r.lock("k")
	if err := l.Guarded(under("l", 4)).Renew(t.Context(), token, time.Hour); !errors.Is(err, failure.FencedToken) {
		t.Errorf("below the token of one who waits: %v", err)
	}
	if err := l.Guarded(under("l", 5)).Release(t.Context(), token); err != nil {
		t.Fatal(err)
	}
	if g := <-wait; g.err != nil || !g.Held {
		t.Errorf("%+v", g)
	}
}
