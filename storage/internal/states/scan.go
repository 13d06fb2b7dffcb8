package states

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// Range selects the records of a shard with From <= key < To. An empty To means the end of the
// shard.
type Range struct {
	Shard    uint32
	From, To []byte
	// Backward selects descending key order.
	Backward bool
}

func (r *Range) contains(key []byte) bool {
	return bytes.Compare(key, r.From) >= 0 && (len(r.To) == 0 || bytes.Compare(key, r.To) < 0)
}

// precedes reports whether a scan of r reaches key a before key b.
func (r *Range) precedes(a, b []byte) bool {
	if r.Backward {
		a, b = b, a
	}
	return bytes.Compare(a, b) < 0
}

// skip shrinks r to the keys that a scan reaches after the given key.
func (r *Range) skip(key []byte) {
	switch {
	case !r.Backward:
		r.From = append(bytes.Clone(key), 0)
	case len(key) > 0:
		r.To = bytes.Clone(key)
	default: // no key is smaller, but an empty To would select all keys
		r.From, r.To = []byte{0}, []byte{0}
	}
}

// Scan yields each record only once, even if the DB is replaced during the scan; see DB.Scan.
func (r Reader) Scan(ctx context.Context, keys Range, yield func(key, value []byte) bool) error {
	var last []byte
	begun := false
	return r(func(d *DB) error {
		if begun {
			keys.skip(last)
		}
		return d.Scan(ctx, keys, func(key, value []byte) bool {
			last, begun = append(last[:0], key...), true
			return yield(key, value)
		})
	})
}

// Scan yields the records of r in order. Each record has the value that Read would return at the
// start of the scan or later. The key and the value are valid only during the call to yield.
func (d *DB) Scan(ctx context.Context, r Range, yield func(key, value []byte) bool) (err error) {
	if !r.contains(r.From) { // the range is empty
		return nil
	}
	t := d.tails.Load()
	it, err := d.newIter(&pebble.IterOptions{
		LowerBound:      appendStateKey(nil, r.Shard, r.From),
		UpperBound:      upperBound(r.Shard, r.To),
		PointKeyFilters: r.blockFilters(),
	})
	if err != nil {
		return fmt.Errorf("scan shard %d: %w", r.Shard, err)
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	return d.scan(ctx, t, it, r, firstItems, yield)
}

func upperBound(shard uint32, to []byte) []byte {
	if len(to) > 0 {
		return appendStateKey(nil, shard, to)
	}
	// This cannot overflow, because there are at most 65,536 shards.
	return appendStateKey(nil, shard+1, nil)
}

// scanCheck is the number of records between checks of the context.
const scanCheck = 1024

// A scan first fetches firstItems records from a tail, because most scans need only a few. Each
// further fetch is four times as large, up to maxItems. That limit bounds how long a fetch blocks
// the writer.
const (
	firstItems = 64
	maxItems   = 1024
)

// A run iterates over the records of a tail during a scan, fetching the records in pages.
type run struct {
	tail  *Tail
	limit uint64 // see tails
	keys  Range  // the range from which page was fetched
	page  []Item
	items []Item // the unread rest of page
	most  int    // the size of the next page; 0 if no records follow items
}

// runs is a pool of finished runs, whose buffers are reused.
var runs = sync.Pool{New: func() any { return new(run) }}

// noRun has no records, and is never modified.
var noRun run

func newRun(t *Tail, keys Range, first int, limit uint64) *run {
	r, _ := runs.Get().(*run)
	*r = run{tail: t, limit: limit, keys: keys, page: r.page, most: first}
	r.take()
	return r
}

// end returns the run to the pool, after clearing the references that would keep the run's tail in
// memory.
func (r *run) end() {
	clear(r.page)
	*r = run{page: r.page[:0]}
	runs.Put(r)
}

func (r *run) take() {
	clear(r.page)
	r.page = r.tail.first(r.page[:0], r.keys, r.most, r.limit)
	r.items = r.page
	if len(r.items) < r.most {
		r.most = 0
	} else {
		r.most = min(4*r.most, maxItems)
	}
}

// is reports whether the next record has the given key.
func (r *run) is(key []byte) bool { return len(r.items) > 0 && bytes.Equal(r.items[0].Key, key) }

// follows reports whether a scan reaches a key before any further record of the run.
func (r *run) follows(scan *Range, key []byte) bool {
	return len(r.items) == 0 || scan.precedes(key, r.items[0].Key)
}

// next returns the next record and advances past it.
func (r *run) next() Item {
	one := r.items[0]
	r.items = r.items[1:]
	if len(r.items) == 0 && r.most > 0 {
		r.keys.skip(one.Key)
		r.take()
	}
	return one
}

// iterator has the records of a range in Pebble. It is Pebble's own iterator, or one from keycache.go.
type iterator interface {
	First() bool
	Last() bool
	Next() bool
	Prev() bool
	Valid() bool
	Key() []byte
	Value() []byte
	Error() error
	Stats() pebble.IteratorStats
}

// merge yields the records of three sources in the order of r. If a key is in several sources, the
// active tail takes precedence over the frozen tail, and the frozen tail over Pebble.
func (d *DB) merge(ctx context.Context, r *Range, active, frozen *run, it iterator, yield func(key, value []byte) bool) error {
	var cost scanCost
	before := entriesPassed(it)
	defer func() {
		cost.entries = entriesPassed(it) - before
		d.gaps.report(cost, active.tail, r, it)
	}()
	start, advance := it.First, it.Next
	if r.Backward {
		start, advance = it.Last, it.Prev
	}
	tails := [...]*run{frozen, active} // from older to newer, so that the newest value wins
	valid := start()
	for n := 1; ; n++ {
		if n%scanCheck == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
		var key, value []byte
		if valid {
			key = it.Key()[statePrefix:]
		} else if err := it.Error(); err != nil {
			return err
		}
		if valid && active.follows(r, key) && frozen.follows(r, key) { // the usual case
			cost.stored++
			cost.yielded++
			if !yield(key, it.Value()) {
				return nil
			}
			valid = advance()
			continue
		}
		stored, found := valid, valid
		for _, t := range tails {
			if len(t.items) > 0 && (!found || r.precedes(t.items[0].Key, key)) {
				key, stored, found = t.items[0].Key, false, true
			}
		}
		if !found {
			return nil
		}
		if stored {
			value = it.Value()
			cost.stored++
		}
		deleted := false
		for _, t := range tails {
			if t.is(key) {
				one := t.next()
				value, deleted = one.Value, one.Deleted
				if deleted && t == active {
					cost.deletions++
				}
			}
		}
		if !deleted {
			cost.yielded++
			if !yield(key, value) {
				return nil
			}
		}
		if stored {
			valid = advance()
		}
	}
}
