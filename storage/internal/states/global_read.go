package states

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/quern-io/quern/storage"
)

// A read of a global index merges three sources: Pebble (global_stored.go), the frozen tail and the active tail (global_tail.go). If
// several have a key, the newest decides whether it exists.

// Merge implements storage.Merger for the snapshot in a context. It finds no values.
func Merge(ctx context.Context, m storage.Merge, found storage.MergeFunc) error {
	d, ok := storage.SnapshotOf(ctx).(*DB)
	if !ok || d.complete == nil {
		return errors.ErrUnsupported
	}
	o := (*d.complete)[string(m.Prefix)]
	if o == nil {
		return errors.ErrUnsupported
	}
	if err := d.readIndex(ctx, o, m, found); err != nil {
		return fmt.Errorf("read all shards: %w", err)
	}
	return nil
}

// entry is a key of a global index.
type entry struct {
	key     []byte
	shard   uint32
	deleted bool
}

// mergedRead is a call of DB.readIndex.
type mergedRead struct {
	stored         storedEntries
	frozen, active tailEntries
}

var mergedReads = sync.Pool{New: func() any { return new(mergedRead) }}

// readIndex is Merge for one of a snapshot's complete indexes.
func (d *DB) readIndex(ctx context.Context, o *globalIndex, m storage.Merge, found storage.MergeFunc) (err error) {
	t := d.tails.Load()
	r, _ := mergedReads.Get().(*mergedRead)
	r.stored.open(d, t.keys, indexBuild{o, d.complete})
	r.active.open(t.active, o.Prefix, t.limit)
	if t.frozen != nil {
		r.frozen.open(t.frozen.Tail, o.Prefix, noLimit)
	}
	for i := 0; i < len(m.Ranges) && err == nil; i++ {
		keys := Range{From: m.Ranges[i].From, To: m.Ranges[i].To, Backward: m.Backward}
		if bytes.Compare(keys.From, keys.To) >= 0 {
			continue
		}
		first := 1 + min(m.Limit-1, firstItems)/len(m.Ranges) // most of many ranges end early
		r.stored.begin(keys, first)
		r.frozen.begin(keys, first)
		r.active.begin(keys, first)
		var cost scanCost
		cost, err = r.yieldKeys(ctx, &m, i, found)
		d.gaps.note(cost, t.active)
	}
	err = errors.Join(err, r.stored.close())
	r.frozen.close()
	r.active.close()
	mergedReads.Put(r)
	return cmp.Or(err, ctx.Err())
}

// yieldKeys passes on the keys of the range that the sources have begun.
func (r *mergedRead) yieldKeys(ctx context.Context, m *storage.Merge, inRange int, found storage.MergeFunc) (cost scanCost, _ error) {
	stored, frozen, active := r.stored.take(), r.frozen.take(), r.active.take()
	for n := 1; ; n++ {
		if n%scanCheck == 0 && ctx.Err() != nil {
			return cost, ctx.Err()
		}
		var next *entry
		var at uint8 // the sources that have next, of which the newest counts
		if stored != nil {
			next, at = stored, inStored
		}
		if frozen != nil {
			next, at = firstOf(next, at, frozen, inFrozen, m.Backward)
		}
		if active != nil {
			next, at = firstOf(next, at, active, inActive, m.Backward)
		}
		switch {
		case next == nil || r.stored.err != nil:
			return cost, r.stored.err
		case !next.deleted:
			cost.yielded++
			if !found(inRange, next.shard, next.key, nil) || cost.yielded == int64(m.Limit) {
				return cost, nil
			}
		case at&inActive != 0:
			cost.deletions++
		}
		if at&inStored != 0 {
			stored = r.stored.take()
		}
		if at&inFrozen != 0 {
			frozen = r.frozen.take()
		}
		if at&inActive != 0 {
			active = r.active.take()
		}
	}
}

// These bits stand for the sources of a mergedRead.
const (
	inStored = 1 << iota
	inFrozen
	inActive
)

// firstOf returns the entry that a read reaches first, and the sources that have its place. Of equal entries, it returns the newer one.
// The older one may be nil.
func firstOf(older *entry, inOlder uint8, newer *entry, inNewer uint8, backward bool) (*entry, uint8) {
	if older == nil {
		return newer, inNewer
	}
	switch order := cmp.Or(bytes.Compare(older.key, newer.key), cmp.Compare(older.shard, newer.shard)); {
	case order == 0:
		return newer, inOlder | inNewer
	case (order < 0) != backward:
		return older, inOlder
	default:
		return newer, inNewer
	}
}
