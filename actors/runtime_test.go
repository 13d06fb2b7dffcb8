package actors_test

import (
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/reach"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

func TestCountersCount(t *testing.T) {
	t.Parallel()
	r := newRig(t, newMemory())
	const callers, adds, keys = 16, 2000, 50
	var wg sync.WaitGroup
	for range callers {
		wg.Go(func() {
			for i := range adds {
				if _, err := r.counter("k"+strconv.Itoa(i%keys)).Add(t.Context(), 1); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	for i := range keys {
		got, err := r.counter("k" + strconv.Itoa(i)).Get(t.Context())
		if want := int64(callers * adds / keys); err != nil || got != want {
			t.Errorf("key %d: got %d, %v; want %d", i, got, err, want)
		}
	}
}

// TestMemoryComesBack stops a runtime, and checks that another runtime on the same store finds the
// first runtime's states.
func TestMemoryComesBack(t *testing.T) {
	t.Parallel()
	store := newMemory()
	t.Run("first", func(t *testing.T) {
		r := newRig(t, store)
		for i := range 100 {
			if _, err := r.counter(strconv.Itoa(i)).Add(t.Context(), int64(i)); err != nil {
				t.Fatal(err)
			}
		}
	})
	r := newRig(t, store)
	for i := range 100 {
		if got, err := r.counter(strconv.Itoa(i)).Get(t.Context()); err != nil || got != int64(i) {
			t.Errorf("key %d: got %d, %v", i, got, err)
		}
	}
}

func TestEvictionKeepsValues(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, newMemory(), withResidents(160))
		keys := tier.Size(1_000, 5_000)
		for round := range int64(3) {
			for i := range keys {
				got, err := r.counter(strconv.Itoa(i)).Add(t.Context(), 1)
				if err != nil || got != round+1 {
					t.Fatalf("key %d: got %d, %v; want %d", i, got, err, round+1)
				}
			}
			bubble.Pass(time.Second) // this store commits after the replies, and only then can a grain be evicted
			reach.Want(t, r.Metrics(), reach.Eviction)
		}
	})
}

// TestWorkersOfABurstEnd checks that the worker goroutines that a burst of work has started exit
// at the next sweep. Nothing else limits the number of idle workers.
func TestWorkersOfABurstEnd(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const burst = 1000
		r, hold := newRig(t, newFaultStore()), make(chan struct{})
		for range burst {
			r.Schedule(func() { <-hold })
		}
		close(hold)
		synctest.Wait()
		kept := r.KeptWorkers()
		time.Sleep(time.Second)
		if left := r.KeptWorkers(); kept < burst || left > 0 {
			t.Errorf("%d workers were kept, and %d a second later", kept, left)
		}
	})
}
