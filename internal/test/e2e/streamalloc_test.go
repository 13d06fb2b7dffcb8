//go:build system

package e2e

import (
	"runtime"
	"strconv"
	"testing"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// TestStreamAllocates checks that an add to a resident key allocates only once on its way from the
// batch to the shard and back. The one allocation is for the request's optional field Delta. Keys
// need no allocation, because they are not copied out of their frames. The test is skipped with
// the race detector, which makes sync.Pool drop items.
func TestStreamAllocates(t *testing.T) {
	if tier.Race {
		t.Skip("counts allocations; make test runs it")
	}
	c := remote(t, 1)
	keys := make([]string, 100)
	for i := range keys {
		keys[i] = "key:" + strconv.Itoa(i)
	}
	b := handles.NewBatch(c)
	rounds := func(n int) {
		for range n {
			b.Reset()
			for _, key := range keys {
				b.CounterAdd(key, 1)
			}
			if err := b.Do(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
	const n = 200
	rounds(20)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	rounds(n)
	runtime.ReadMemStats(&after)
	if each := float64(after.Mallocs-before.Mallocs) / float64(n*len(keys)); each > 1.5 {
		t.Errorf("%.2f allocations an add", each)
	}
	if v, err := c.Counter(keys[0]).Get(t.Context()); v != n+20 || err != nil {
		t.Errorf("got %d, %v", v, err)
	}
}
