//go:build long

package long

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
)

// TestFiveMillionCounters writes and reads far more counters than the resident limit allows in
// memory. Memory use must stay flat, and every value must be correct.
func TestFiveMillionCounters(t *testing.T) {
	const (
		counters = 5_000_000
		resident = 200_000
		step     = 500_000
		// cachedBytes is about twice what Pebble needs for a counter, with its memtables.
		cachedBytes = 64
	)
	node, err := quern.Open(t.Context(), quern.Config{DataDir: t.TempDir(), ResidentLimit: resident})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := node.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	var heaps []uint64
	pass := func(name string, op func(i int) error) {
		t.Helper()
		began := time.Now()
		for from := 0; from < counters; from += step {
			parallel(t, from, from+step, op)
			own, pebble := liveHeap()
			heaps = append(heaps, own)
			t.Logf("%s %d to %d: %.1f s, heap %d MiB and %d MiB in Pebble", name, from, from+step, time.Since(began).Seconds(), own>>20, pebble>>20)
			if pebble > cachedBytes*counters {
				t.Errorf("Pebble has %d MiB, which is more than a cache of all counters needs", pebble>>20)
			}
		}
	}
	value := func(i int) int64 { return int64(i)*7 + 1 }
	pass("add", func(i int) error {
		_, err := node.Counter(key(i)).Add(t.Context(), value(i))
		return err
	})
	pass("read", func(i int) error {
		got, err := node.Counter(key(i)).Get(t.Context())
		if err == nil && got != value(i) {
			err = fmt.Errorf("%s is %d, want %d", key(i), got, value(i))
		}
		return err
	})
	// Memory grows during the first steps, and must be flat afterwards.
	const warm = 2
	low, high := heaps[warm], heaps[warm]
	for _, h := range heaps[warm:] {
		low, high = min(low, h), max(high, h)
	}
	t.Logf("heap %d to %d MiB", low>>20, high>>20)
	if low == 0 || high > low+low/2+(64<<20) {
		t.Errorf("memory is not flat: %d to %d MiB", low>>20, high>>20)
	}
}

func key(i int) string { return "many:" + strconv.Itoa(i) }

// parallel calls op for each number in the range. The calls come from many goroutines, so that
// the writes share commits.
func parallel(t *testing.T, from, to int, op func(i int) error) {
	t.Helper()
	var next atomic.Int64
	next.Store(int64(from))
	var failed sync.Map
	var wg sync.WaitGroup
	for caller := range 2000 {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < to; i = int(next.Add(1)) - 1 {
				err := op(i)
				for errors.Is(err, quern.Overloaded) {
					runtime.Gosched()
					err = op(i)
				}
				if err != nil {
					failed.Store(caller, err)
					return
				}
			}
		})
	}
	wg.Wait()
	failed.Range(func(_, err any) bool {
		t.Error(err)
		return true
	})
	if t.Failed() {
		t.FailNow()
	}
}

// liveHeap estimates the bytes of the live objects from the heap profile. It counts Pebble's apart, because the block
// cache of a large machine has room for all counters, and so grows with them.
func liveHeap() (own, pebble uint64) {
	runtime.GC()
	runtime.GC() // empties the pools
	var records []runtime.MemProfileRecord
	n, complete := runtime.MemProfile(nil, false)
	for !complete {
		records = make([]runtime.MemProfileRecord, 2*n)
		n, complete = runtime.MemProfile(records, false)
	}
	for _, r := range records[:n] {
		size := float64(r.InUseBytes()) / float64(r.InUseObjects())
		sampled := 1 - math.Exp(-size/float64(runtime.MemProfileRate))
		bytes := uint64(float64(r.InUseBytes()) / sampled)
		if slices.ContainsFunc(r.Stack(), isInPebble) {
			pebble += bytes
		} else {
			own += bytes
		}
	}
	return own, pebble
}

func isInPebble(pc uintptr) bool {
	return strings.HasPrefix(runtime.FuncForPC(pc).Name(), "github.com/cockroachdb/pebble")
}
