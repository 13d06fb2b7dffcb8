package query

import (
	"context"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/wire/callinfo"
)

// A store may keep the keys of all shards in one order, which makes pages cheaper and writes dearer; see storage.Merger. A
// query asks for that order only if its index has been listed manyListings times within a demandPeriod.
const (
	manyListings = 16
	demandPeriod = 10 * time.Minute
)

// demand counts the listings of a kind's indexes that read all shards. Its methods may be called concurrently.
type demand struct {
	mu       sync.Mutex
	since    time.Time
	listings map[string]int // by index; each stops at manyListings
}

// note counts a listing. Its caller must leave out the pages in the middle of one.
func (d *demand) note(ctx context.Context, q *query) {
	namesKeys := q.index.Name == "" && q.where.merges() // each key is looked up in its own shard
	if len(q.shards) == 1 || namesKeys || callinfo.IsIncidental(ctx) {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.since) > demandPeriod {
		d.since = time.Now()
		d.listings = make(map[string]int)
	}
	d.listings[q.index.Name] = min(d.listings[q.index.Name]+1, manyListings)
}

// repeated reports whether a query's index is worth an order.
func (d *demand) repeated(q *query) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.listings[q.index.Name] == manyListings && time.Since(d.since) <= demandPeriod
}
