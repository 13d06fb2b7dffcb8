package actors_test

import (
	"context"
	"errors"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/storage"
)

// TestOnceCountsOnce checks that a retry with the same idempotency key gets the first result, even
// after a restart, and that a different request with that key fails with ID_REUSED.
func TestOnceCountsOnce(t *testing.T) {
	t.Parallel()
	store := newFaultStore()
	first := newRig(t, store)
	for range 3 {
		if got, err := first.counter("a").IdempotencyKey("id").Add(t.Context(), 5); got != 5 || err != nil {
			t.Errorf("got %d, %v; want 5", got, err)
		}
	}
	if _, err := first.counter("a").IdempotencyKey("id").Add(t.Context(), 6); !errors.Is(err, failure.IDReused) {
		t.Errorf("another request under the id: %v", err)
	}
	if _, err := first.counter("a").IdempotencyKey("id").Set(t.Context(), 5); !errors.Is(err, failure.IDReused) {
		t.Errorf("another method under the id: %v", err)
	}
	// An idempotency key is scoped to one grain.
	if got, err := first.counter("b").IdempotencyKey("id").Add(t.Context(), 1); got != 1 || err != nil {
		t.Errorf("got %d, %v; want 1", got, err)
	}
	if got, err := first.counter("a").Get(t.Context()); got != 5 || err != nil {
		t.Errorf("got %d, %v; want 5", got, err)
	}
	if err := first.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	second := newRig(t, store)
	if got, err := second.counter("a").IdempotencyKey("id").Add(t.Context(), 5); got != 5 || err != nil {
		t.Errorf("after a restart: got %d, %v; want 5", got, err)
	}
}

// TestOnceKeepsRefusals checks that a retry gets the kept refusal, even if its cause no longer
// applies.
func TestOnceKeepsRefusals(t *testing.T) {
	t.Parallel()
	store := newFaultStore()
	r := newRig(t, store)
	limit := int64(3)
	refused := func(r *rig) error {
		_, err := r.counter("a").IdempotencyKey("id").AddBounded(t.Context(), 10, handles.AddOptions{Max: &limit})
		return err
	}
	before := refused(r)
	if !errors.Is(before, failure.Limit) {
		t.Fatal(before)
	}
	if _, err := r.counter("a").Set(t.Context(), -100); err != nil {
		t.Fatal(err)
	}
	r.Crash(r.shardOf("a"))
	if after := refused(r); after == nil || after.Error() != before.Error() {
		t.Errorf("got %v, want %v", after, before)
	}
}

// TestOnceInFlightWaitsForTheFirst checks that a retry that arrives while the first call is being
// committed gets that call's result.
func TestOnceInFlightWaitsForTheFirst(t *testing.T) {
	t.Parallel()
	store := newFaultStore()
	r := newRig(t, store)
	if _, err := r.counter("a").IdempotencyKey("other").Add(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	drainSignals(store.began)
	hold := make(chan struct{})
	store.set(func(f *faultStore) { f.hold = hold })
	once := func() (int64, error) { return r.counter("a").IdempotencyKey("id").Add(context.Background(), 10) }
	first := begin(once)
	<-store.began
	second := begin(once)
	await(r, "a", 2)
	unanswered(t, "the repeat", second)
	close(hold)
	for _, c := range []<-chan answer{first, second} {
		if got := <-c; got != (answer{11, nil}) {
			t.Errorf("got %+v", got)
		}
	}
}

// TestOnceAfterAnUnclearCommit checks that a retry learns the outcome of a commit whose verdict
// was unclear.
func TestOnceAfterAnUnclearCommit(t *testing.T) {
	t.Parallel()
	for _, landed := range []bool{true, false} {
		store := newFaultStore()
		r := newRig(t, store)
		store.set(func(f *faultStore) {
			f.verdict = func(storage.Batch) storage.Status { return storage.Unclear }
			f.land = func(storage.Batch, storage.Status) bool { return landed }
		})
		if _, err := r.counter("a").IdempotencyKey("id").Add(t.Context(), 10); failure.OutcomeOf(err) != failure.Unknown {
			t.Fatal(err)
		}
		store.set(func(f *faultStore) { f.verdict = nil })
		for range 2 {
			if got, err := r.counter("a").IdempotencyKey("id").Add(t.Context(), 10); got != 10 || err != nil {
				t.Errorf("landed %v: got %d, %v; want 10", landed, got, err)
			}
		}
	}
}

// TestExpiry checks that a counter disappears exactly at its expiry time, and that its record is
// deleted even if no call touches it.
func TestExpiry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		r := newRig(t, store, actors.SweepSeldom)
		for _, key := range []string{"short", "long", "none"} {
			if _, err := r.counter(key).Add(t.Context(), 5); err != nil {
				t.Fatal(err)
			}
		}
		if found, err := r.counter("short").Expire(t.Context(), time.Minute); !found || err != nil {
			t.Fatal(found, err)
		}
		if found, err := r.counter("long").Expire(t.Context(), time.Hour); !found || err != nil {
			t.Fatal(found, err)
		}
		if found, err := r.counter("absent").Expire(t.Context(), time.Hour); found || err != nil {
			t.Errorf("absent: %v, %v", found, err)
		}
		time.Sleep(59 * time.Second)
		if got, ttl, err := r.counter("short").GetTTL(t.Context()); got != 5 || ttl != time.Second || err != nil {
			t.Errorf("before: %d, %v, %v", got, ttl, err)
		}
		time.Sleep(time.Second)
		if got, ttl, err := r.counter("short").GetTTL(t.Context()); got != 0 || ttl != 0 || err != nil {
			t.Errorf("after: %d, %v, %v", got, ttl, err)
		}
		// The other counter must be deleted although no call touches it.
		if n := r.records(t, "long"); n == 0 {
			t.Error("no record of the running one")
		}
		time.Sleep(time.Hour)
		r.Barrier(r.shardOf("long"))
		for _, key := range []string{"short", "long"} {
			if n := r.records(t, key); n != 0 {
				t.Errorf("%s: %d records are left", key, n)
			}
		}
		if got, err := r.counter("none").Get(t.Context()); got != 5 || err != nil {
			t.Errorf("without expiry: %d, %v", got, err)
		}
		r.stopInBubble(t)
	})
}

// records returns the number of stored records in the key's shard.
func (r *rig) records(t *testing.T, key string) (n int) {
	t.Helper()
	err := r.store.Scan(t.Context(), r.shardOf(key), nil, nil, func(_, _ []byte) bool {
		n++
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// stopInBubble stops the runtime before the synctest bubble ends. It then sleeps until the next
// tick of Proto.Actor's dead-letter throttle, whose goroutine exits only then.
func (r *rig) stopInBubble(t *testing.T) {
	t.Helper()
	if err := r.Stop(t.Context()); err != nil {
		t.Error(err)
	}
	time.Sleep(2 * time.Second)
}

// TestOnceIDUsedAgainAfterItRanOut checks that one commit can remove the expired result of an
// idempotency key and store a new result under the same key.
func TestOnceIDUsedAgainAfterItRanOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := smallStore()
		r := newRig(t, store, actors.SweepSeldom)
		once := func() (int64, error) { return r.counter("a").IdempotencyKey("id").Add(t.Context(), 1) }
		time.Sleep(100 * time.Millisecond)
		if got, err := once(); got != 1 || err != nil {
			t.Fatal(got, err)
		}
		time.Sleep(24*time.Hour + time.Millisecond)
		if got, err := once(); got != 2 || err != nil {
			t.Fatalf("an id that ran out: %d, %v; want 2", got, err)
		}
		r.Crash(r.shardOf("a"))
		if got, err := once(); got != 2 || err != nil {
			t.Errorf("its repeat: %d, %v; want 2", got, err)
		}
		r.stopInBubble(t)
	})
}

// TestManyKeptAnswersRunOut checks that many idempotency results that expire together are deleted
// in commits of a bounded size.
func TestManyKeptAnswersRunOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		var largest atomic.Int64
		store.verdict = func(b storage.Batch) storage.Status {
			bytes := 0
			for _, rec := range b.Records {
				bytes += len(rec.Key) + len(rec.Value)
			}
			largest.Store(max(largest.Load(), int64(bytes)))
			return storage.Done
		}
		r := newRig(t, store, actors.SweepSeldom)
		id := string(make([]byte, 120))
		for k := range 4 {
			for i := range 2000 {
				key := "{same}" + strconv.Itoa(k)
				if _, err := r.counter(key).IdempotencyKey(id+strconv.Itoa(i)).Add(t.Context(), 1); err != nil {
					t.Fatal(err)
				}
			}
		}
		largest.Store(0)
		time.Sleep(28 * time.Hour) // a record may outlast its result by up to an eighth of the retention period
		r.Barrier(r.shardOf("{same}"))
		if n := r.records(t, "{same}"); n != 4 {
			t.Errorf("%d records are left, want the 4 states", n)
		}
		if n := largest.Load(); n > 1<<20 {
			t.Errorf("a commit of %d bytes", n)
		}
		r.stopInBubble(t)
	})
}
