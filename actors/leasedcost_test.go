package actors_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
)

// TestOneLookPerBatch checks that queued operations share their readings of the lease
// clock. The clock is read once for every 64 turns, or once for the commit that releases the
// operations' replies.
func TestOneLookPerBatch(t *testing.T) {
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
				synctest.Wait() // a runner that has used part of its quota would split a batch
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
