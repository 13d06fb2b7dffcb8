package states

import (
	"log/slog"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/internal/observe/problem"
)

const (
	// growthStep is the unit in which the block cache grows.
	growthStep = 256 << 10
	// uncachedShare is the ratio of the tables to Options.CacheBytes above which the tables are assumed not to fit
	// into the operating system's cache either. By default, they then have a quarter to a half of the memory's size.
	uncachedShare = 8
)

// blockCache is Pebble's cache, which grows and shrinks with the tables' Bloom filters.
type blockCache struct {
	*pebble.Cache

	grown    int64
	shrink   func()    // undoes the growth; may be nil
	warnedAt time.Time // when the log last said that the filters do not fit
}

// setGrowth makes the cache larger than its original size by a multiple of growthStep.
//
// Pebble cannot resize a cache, so the growth is a negative reservation. A large cache with a positive one would be
// split into more parts, each of which could be too small for one filter [source: cache.go, New].
func (c *blockCache) setGrowth(bytes int64) {
	if bytes == c.grown {
		return
	}
	previous := c.shrink
	c.grown = bytes
	c.shrink = c.Reserve(int(-bytes))
	if previous != nil {
		previous()
	}
}

// growthFor returns the bytes by which the cache must grow for the filters of the given number of entries. Filters may take
// half of the original cache, and two thirds of the growth: they are large, and so fill the cache's parts unevenly.
func (o *Options) growthFor(entries uint64) int64 {
	excess := max(0, int64(entries*filterBits/8)-o.pebbleBytes()/2)
	return (excess*3/2 + growthStep - 1) / growthStep * growthStep
}

// fitFilters sizes the cache for the filters. If the credit is too small for that, lookups skip the filters of the bottom
// level, and the cache keeps its growth for the other filters and the indexes. d.writing must be held.
func (d *DB) fitFilters(entries uint64) {
	shared := d.o.Filters
	needed := d.o.growthFor(entries)
	if shared == nil {
		d.largeFilters.Store(needed > 0)
		return
	}
	d.cache.setGrowth(min(needed, shared.Credit/growthStep*growthStep))
	fit := needed == d.cache.grown
	d.largeFilters.Store(!fit)
	shared.Borrowed.Store(d.cache.grown)
	shared.SaveReads.Store(fit && d.tableBytes.Load() > uncachedShare*d.o.CacheBytes)
	if !fit && time.Since(d.cache.warnedAt) >= problem.RepeatEvery {
		d.cache.warnedAt = time.Now()
		d.o.Logger.Warn("the store's filters do not fit into memory, so new grains and idempotency keys cost reads of the disk",
			slog.Uint64("records", entries), slog.Int64("missing_bytes", needed-d.cache.grown), problem.FiltersOff.Recent())
	}
}
