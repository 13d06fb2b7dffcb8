package actors_test

import (
	"runtime"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
)

// TestIdleCounterIsSmall checks that each of a million idle counters needs at most 150 bytes in
// addition to its key and its state.
func TestIdleCounterIsSmall(t *testing.T) {
	const counters, bound, state = 1_000_000, 150, 16
	if testing.Short() || raced {
		t.Skip("needs a million counters; make test-long runs it")
	}
	keys := make([]string, counters)
	for i := range keys {
		keys[i] = "idle:" + strconv.Itoa(i)
	}
	r := newRig(t, newMemory(), func(c *actors.Config) { c.ResidentLimit = 2 * counters })
	before := heapInUse()
	for _, key := range keys {
		if _, err := r.counter(key).Get(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	perCounter := float64(heapInUse()-before)/counters - state
	t.Logf("%.0f bytes beyond key and state", perCounter)
	if r.Resident() != counters {
		t.Fatalf("%d are resident", r.Resident())
	}
	if perCounter > bound {
		t.Errorf("an idle counter costs %.0f bytes beyond key and state, want at most %d", perCounter, bound)
	}
	runtime.KeepAlive(keys)
}

func heapInUse() uint64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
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
