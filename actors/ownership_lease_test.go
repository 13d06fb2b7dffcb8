package actors_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains/counter"
	"github.com/quern-io/quern/grains/lock"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// A hand is a clock that the test sets manually.
type hand struct{ now atomic.Int64 }

func (h *hand) read() time.Duration  { return time.Duration(h.now.Load()) }
func (h *hand) set(to time.Duration) { h.now.Store(int64(to)) }

// leased is a runtime whose shards serve under leases.
type leased struct {
	*rig
	clock *hand
}

func newLeased(tb testing.TB, store storage.Store, change ...func(*actors.Config)) leased {
	tb.Helper()
	clock := &hand{}
	cfg := actors.Config{Store: store, Kinds: []actors.Kind{counter.Kind{}, lock.Kind{}}, Leased: true, Clock: clock.read}
	for _, f := range change {
		f(&cfg)
	}
	rt, err := actors.New(cfg)
	if err != nil {
		tb.Fatal(err)
	}
	if err := rt.Start(tb.Context()); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		if err := rt.Stop(ctx); err != nil {
			tb.Errorf("stop: %v", err)
		}
	})
	return leased{&rig{rt, store.Info().Shards, store}, clock}
}

// serve raises the epoch of the key's shard in the store, and grants the runtime a lease for that
// shard.
func (r leased) serve(tb testing.TB, key string, epoch uint64, until time.Duration) {
	tb.Helper()
	shard := r.shardOf(key)
	raised, err := r.Raise(tb.Context(), []storage.Raise{{Shard: shard, Epoch: epoch}})
	if err != nil || !raised[0].OK {
		tb.Fatalf("raise to %d: %+v, %v", epoch, raised, err)
	}
	r.Serve(actors.Lease{Shard: shard, Epoch: epoch, Time: raised[0].Time, Until: until})
}

// TestLease checks that a shard serves from the call of Serve until the clock reaches the end of
// its lease.
func TestLease(t *testing.T) {
	t.Parallel()
	for _, store := range []storage.Store{newFaultStore(), memory.New(64)} {
		r := newLeased(t, store)
		a := r.counter("a")
		if _, err := a.Add(t.Context(), 1); !errors.Is(err, failure.NotOwner) {
			t.Errorf("before Serve: %v", err)
		}
		r.serve(t, "a", 7, 2*time.Second)
		if got, err := a.Add(t.Context(), 1); got != 1 || err != nil || r.epoch("a") != 7 {
			t.Errorf("served: %d, %v, epoch %d", got, err, r.epoch("a"))
		}
		r.clock.set(2 * time.Second)
		if got, err := a.Get(t.Context()); !errors.Is(err, failure.NotOwner) {
			t.Errorf("a read at the end of the lease: %d, %v", got, err)
		}
		r.Extend([]uint32{r.shardOf("a")}, 3*time.Second)
		if got, err := a.Add(t.Context(), 1); got != 2 || err != nil {
			t.Errorf("extended: %d, %v", got, err)
		}
		r.clock.set(3 * time.Second)
		if got, err := a.Add(t.Context(), 1); failure.OutcomeOf(err) != failure.Unknown {
			t.Errorf("a write at the end of the lease: %d, %v", got, err)
		}
		if got, err := a.Add(t.Context(), 1); !errors.Is(err, failure.NotOwner) {
			t.Errorf("a write after it: %d, %v", got, err)
		}
		r.Revoke(r.shardOf("a"), 7)
		r.Extend([]uint32{r.shardOf("a")}, 9*time.Second)
		if got, err := a.Get(t.Context()); !errors.Is(err, failure.NotOwner) {
			t.Errorf("revoked: %d, %v", got, err)
		}
		r.serve(t, "a", 8, 9*time.Second)
		if got, err := a.Get(t.Context()); got != 3 || err != nil {
			t.Errorf("served again: %d, %v", got, err)
		}
		if err := r.Drain(t.Context(), r.shardOf("a"), 8); err != nil {
			t.Error(err)
		}
		r.Revoke(r.shardOf("a"), 8)
		if got, err := a.Get(t.Context()); !errors.Is(err, failure.NotOwner) {
			t.Errorf("drained and revoked: %d, %v", got, err)
		}
	}
}

// TestOneLookPerQuantum checks that queued operations share their readings of the lease
// clock. The clock is read once for every 64 turns, or once for the commit that releases the
// operations' replies.
func TestOneLookPerQuantum(t *testing.T) {
	t.Parallel()
	bothStores(t, func(t *testing.T, store storage.Store) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			const rounds, size = 50, 128
			looks := atomic.Int64{}
			r := newLeased(t, store, func(c *actors.Config) {
				c.Clock = func() time.Duration { looks.Add(1); return 0 }
			})
			r.serve(t, "a", 1, forLong)
			if _, err := r.counter("a").Add(t.Context(), 1); err != nil {
				t.Fatal(err)
			}
			looks.Store(0)
			for range rounds {
				synctest.Wait() // a runner that has used part of its quota would split a quantum
				for _, done := range r.queueAdds("a", size, time.Time{}).ends {
					if err := <-done; err != nil {
						t.Fatal(err)
					}
				}
			}
			if n, most := looks.Load(), int64(rounds*size/64); n == 0 || n > most {
				t.Errorf("%d looks at the clock for %d operations, at most %d were meant", n, rounds*size, most)
			}
		})
	})
}

// TestLeaseCostsNoAllocation checks that a call allocates no more with a lease than without a
// lease.
func TestLeaseCostsNoAllocation(t *testing.T) {
	if tier.Race {
		t.Skip("counts allocations; make test runs it")
	}
	lone, under := newRig(t, newMemory()), newLeased(t, newMemory(), func(c *actors.Config) { c.Clock = nil })
	under.serve(t, "a", 1, 1<<62)
	count := func(r *rig) float64 {
		a := r.counter("a")
		return testing.AllocsPerRun(2000, func() {
			if _, err := a.Add(t.Context(), 1); err != nil {
				t.Error(err)
			}
		})
	}
	if without, with := count(lone), count(under.rig); with > without {
		t.Errorf("%v allocations a call under a lease, %v without", with, without)
	}
}
