package resident_test

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"unsafe"

	"github.com/quern-io/quern/actors/internal/resident"
	"github.com/quern-io/quern/internal/sys/prefetch"
	"github.com/quern-io/quern/internal/test/rig/seeds"
)

type item struct{ key string }

func (i *item) Key() string { return i.key }

// TestAgainstMap changes a table and a map alike, while another goroutine looks ahead in the table.
func TestAgainstMap(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 30) {
		var (
			table resident.Table[item, *item]
			ahead sync.WaitGroup
		)
		r, twin := rand.New(rand.NewPCG(seed, 0)), make(map[string]*item)
		keys := 1 + r.IntN(2<<r.IntN(8))
		ahead.Go(func() {
			for i := range 1000 {
				hash := resident.Hash(strconv.Itoa(i % keys))
				prefetch.Lines(table.Start(hash))
				if guess := table.Guess(hash); guess != nil {
					prefetch.Lines(prefetch.Pointer(unsafe.Pointer(&guess.key)))
				}
			}
		})
		for range 1000 {
			key := strconv.Itoa(r.IntN(keys))
			table.Delete(&item{key}) // another item with that key stays
			switch got := table.Get(key); {
			case got != twin[key] || table.Len() != len(twin):
				t.Fatalf("key %s: got %v of %d items, want %v of %d", key, got, table.Len(), twin[key], len(twin))
			case got == nil:
				twin[key] = &item{key}
				table.Add(twin[key])
			default:
				delete(twin, key)
				table.Delete(got)
			}
		}
		ahead.Wait()
		if all := slices.Collect(table.All); len(all) != len(twin) || slices.ContainsFunc(all, func(i *item) bool { return twin[i.key] != i }) {
			t.Fatalf("the table lists %v, want %v", all, twin)
		}
	}
}
