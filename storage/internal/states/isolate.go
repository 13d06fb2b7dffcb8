package states

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/storage"
)

// Isolated reads need no copy of the data. A Pebble iterator and a frozen tail never change. The active tail keeps every
// record in the order of the log, so a reader only has to ignore the refs from some limit on. While there is such a
// reader, the writer notes which record each new one supersedes.

// Isolate implements storage.Isolator. The reads must use the Reader that [Isolated] returns.
func (r Reader) Isolate(ctx context.Context, read func(context.Context) error) error {
	var result error
	err := r(func(d *DB) error {
		past, err := d.isolate()
		if err != nil {
			return fmt.Errorf("take a snapshot: %w", err)
		}
		result = read(storage.WithSnapshot(ctx, past))
		result = cmp.Or(result, past.endIsolation())
		return nil
	})
	return cmp.Or(err, result)
}

// Isolated returns the Reader of the snapshot in a context, or nil if there is none.
func Isolated(ctx context.Context) Reader {
	past, ok := storage.SnapshotOf(ctx).(*DB)
	if !ok {
		return nil
	}
	return func(from func(*DB) error) error { return from(past) }
}

// isolate returns a DB that has the present contents of d, and supports only reads.
func (d *DB) isolate() (*DB, error) {
	complete := d.global.complete.Load()
	t, it, err := d.sources()
	if err != nil {
		return nil, err
	}
	t.active.applying.Lock()
	defer t.active.applying.Unlock()
	t.active.isolated.Add(1)
	past := &DB{base: it, gaps: d.gaps, waits: d.waits, global: d.global, stop: d.stop}
	if d.global.complete.Load() == complete { // otherwise the iterator may lack the entries of a restarted index
		past.complete = complete
	}
	past.largeFilters.Store(d.largeFilters.Load())
	past.tails.Store(&tails{active: t.active, frozen: t.frozen, keys: t.keys, rows: t.rows, limit: t.active.applied + 1})
	return past, nil
}

// endIsolation releases a DB that isolate has returned.
func (d *DB) endIsolation() error {
	d.Active().isolated.Add(-1)
	return d.base.Close()
}

// newIter returns an iterator over Pebble. The options may be nil.
func (d *DB) newIter(o *pebble.IterOptions) (*pebble.Iterator, error) {
	if d.base != nil {
		return d.base.Clone(pebble.CloneOptions{IterOptions: o})
	}
	return d.pebble.NewIter(o)
}

// noLimit is the limit of a reader that sees the latest records.
const noLimit = 0

// visible returns the latest ref below a limit that has the same key as ref, or 0 if there is none. s.mu must be held.
func (s *shardTail) visible(ref, limit uint64) uint64 {
	for limit != noLimit && ref >= limit {
		ref = s.superseded[ref]
	}
	return ref
}
