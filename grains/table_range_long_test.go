//go:build long

package grains_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// TestRangeOfAMillionIsRefused counts the reads of the store, which must not grow with the table.
func TestRangeOfAMillionIsRefused(t *testing.T) {
	t.Parallel()
	const n, step = 1_000_000, 25_000
	k := newKeeper(t, actors.Config{})
	for from := 0; from < n; from += step {
		k.change(func(t grains.AnyTurn) {
			for i := from; i < from+step; i++ {
				books.Put(t, title(i), "")
			}
		})
	}
	k.restart()
	before := k.scans.Load()
	err := k.try(doWrite, func(t grains.AnyTurn) { books.DeleteRange(t, "", "z") })
	if scans := k.scans.Load() - before; !errors.Is(err, failure.Limit) || scans > 120 {
		t.Errorf("got %v after %d reads, want LIMIT after at most 120", err, scans)
	}
	k.change(func(t grains.AnyTurn) { books.DeleteRange(t, "", title(40_000)) })
	k.want(fmt.Sprint(n-40_000, " [40000 40001 40002 40003 40004]"), catalogOf)
}

func TestRangeOfLargeValuesIsRefused(t *testing.T) {
	t.Parallel()
	k := newKeeper(t, actors.Config{})
	value := strings.Repeat("v", grains.MaxEntryBytes-2)
	for i := range 64 {
		k.change(func(t grains.AnyTurn) { books.Put(t, title(i), value) })
	}
	err := k.try(doWrite, func(t grains.AnyTurn) { books.DeleteRange(t, "", "z") })
	if !errors.Is(err, failure.Limit) || !strings.Contains(err.Error(), "bytes of values") {
		t.Errorf("got %v, want LIMIT", err)
	}
	k.change(func(t grains.AnyTurn) { books.DeleteRange(t, title(1), "z") })
	k.want("1 []", catalogOf)
}
