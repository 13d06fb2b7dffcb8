package grains_test

import (
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
)

const coldBooks = 10_000

// newColdKeeper returns a keeper with a table that is not in memory, and is not expected to fit.
func newColdKeeper(t *testing.T) *keeper {
	t.Helper()
	k := newKeeper(t, actors.Config{EntryCacheBytes: 2 << 20})
	k.stock(coldBooks)
	k.restart()
	return k
}

// scattered returns the titles of a cold keeper in an order without locality.
func scattered(i int) string { return title(i * 3821 % coldBooks) }

// TestMissesReadWhatTheyNeed counts the store's work for several patterns of access.
func TestMissesReadWhatTheyNeed(t *testing.T) {
	t.Parallel()
	const lookups = 300
	k := newColdKeeper(t)
	var scans atomic.Int64
	k.store.OnScan(func(scan faultstore.Scan) error {
		if scan.Backward { // each lookup that scans does so in both directions
			scans.Add(1)
		}
		return scan.Do()
	})
	wantReads := func(pattern string, most int64, use func(t grains.AnyTurn)) {
		t.Helper()
		k.scans.Store(0)
		if k.change(use); k.scans.Load() > most {
			t.Errorf("%s: %d reads of the store, want at most %d", pattern, k.scans.Load(), most)
		}
	}
	putAll := func(name func(int) string) func(grains.AnyTurn) {
		return func(t grains.AnyTurn) {
			for i := range lookups {
				books.Put(t, name(i), "new")
			}
		}
	}
	wantReads("scattered keys", lookups, putAll(scattered))
	if scans.Load() > lookups/30 {
		t.Errorf("%d of %d scattered lookups scanned", scans.Load(), lookups)
	}
	wantReads("the same keys", 0, putAll(scattered))
	wantReads("new keys in order", 3, putAll(func(i int) string { return title(coldBooks + i) }))
	wantReads("an iteration past single keys", coldBooks/250, func(t grains.AnyTurn) {
		for range books.All(t) {
		}
	})
	wantReads("absent keys afterwards", 0, putAll(func(i int) string { return fmt.Sprint(scattered(i), "a") }))
}
