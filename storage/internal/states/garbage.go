package states

import (
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
)

// This file gives the space of deleted data back; see "Deleted data" in doc.go.

const (
	// The tables are searched once the estimated garbage is 1/garbageShare of their size, and at least minGarbage.
	garbageShare, minGarbage = 5, 1 << 20
	// A range is compacted if 1/rangeShare of it is garbage, and at least minRangeGarbage.
	rangeShare, minRangeGarbage = 8, 64 << 10
	// unknownGarbage is the estimate for a database that has none. It causes one search.
	unknownGarbage = 1 << 60
	// entryOverhead is what Pebble adds to the size of each key.
	entryOverhead = 8

	// The sizes of the samples from which the garbage is estimated. Each record costs a lookup.
	sampledPuts, sampledDeletions = 64, 1024
)

// weight estimates the garbage that the checkpoint of a tail will leave in Pebble.
type weight struct {
	frees int64 // the estimate, in bytes
	// The estimate covers the records up to ref, with which the tail had the given size.
	ref  uint64
	size int64
}

// placedRef is a record of a tail.
type placedRef struct {
	shard uint32
	ref   uint64
}

// weigh adds a tail's new records to its weight. It returns the estimate, and the number of bytes by which the
// tail has grown. Pebble must have all earlier tails, and d.writing must be held.
func (d *DB) weigh(t *Tail) (frees, grown int64) {
	t.applying.Lock()
	last := t.applied
	t.applying.Unlock()
	w := *t.weight.Load()
	if last == w.ref {
		return w.frees, 0
	}
	chunks := *t.chunks.Load()
	puts, deletions := sample{size: sampledPuts}, sample{size: sampledDeletions}
	var refs []uint64
	for shard := range t.shards {
		refs = t.shards[shard].refsBetween(refs[:0], w.ref, last)
		for _, ref := range refs {
			if itemAt(chunks, ref).Deleted {
				deletions.add(placedRef{uint32(shard), ref})
			} else {
				puts.add(placedRef{uint32(shard), ref})
			}
		}
	}
	frees = w.frees + d.freedBy(chunks, &puts) + d.freedBy(chunks, &deletions)
	size := t.Bytes()
	t.weight.Store(&weight{frees: frees, ref: last, size: size})
	return frees, size - w.size
}

// refsBetween appends the refs of the current records with after < ref <= last.
func (s *shardTail) refsBetween(refs []uint64, after, last uint64) []uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, e := range s.slots {
		if e.ref > after && e.ref <= last {
			refs = append(refs, e.ref)
		}
	}
	return refs
}

// sample keeps evenly spaced records. The order of a hash table makes that a random choice.
type sample struct {
	size  int  // the most records to keep
	shift uint // one of 1<<shift records is kept
	count int  // all records
	kept  []placedRef
}

func (s *sample) add(r placedRef) {
	if s.count&(1<<s.shift-1) == 0 {
		s.kept = append(s.kept, r)
	}
	s.count++
	if len(s.kept) <= s.size {
		return
	}
	half := (len(s.kept) + 1) / 2
	for i := range half {
		s.kept[i] = s.kept[2*i]
	}
	s.kept = s.kept[:half]
	s.shift++
}

// freedBy estimates the number of bytes by which the records of a sample shrink the data in Pebble. A deletion
// is garbage itself, even if it deletes nothing. So is every old value that compactions must keep for a View.
func (d *DB) freedBy(chunks [][]byte, s *sample) int64 {
	var freed int64
	var key []byte
	for _, r := range s.kept {
		item := itemAt(chunks, r.ref)
		key = appendStateKey(key[:0], r.shard, item.Key)
		if item.Deleted {
			freed += int64(len(key))
		}
		if item.Deleted && d.global.lists(item.Key) { // the entry, and its deletion
			freed += 2 * int64(len(key))
		}
		replaced := len(item.Value)
		if d.views.Load() > 0 {
			replaced = 0
		}
		// An unreadable table must not stop checkpoints, and no compaction could free its space.
		_ = d.get(key, 0, func(_ int, old []byte) { freed += int64(max(0, len(old)-replaced)) })
	}
	return freed * int64(s.count) / int64(max(1, len(s.kept)))
}

func encodeGarbage(bytes int64) []byte { return binary.LittleEndian.AppendUint64(nil, uint64(bytes)) }

// loadGarbage sets d.garbage for a database that has had a checkpoint.
func (d *DB) loadGarbage() error {
	d.garbage = unknownGarbage
	return d.get(metaGarbage, 0, func(_ int, value []byte) {
		if len(value) == 8 {
			d.garbage = int64(binary.LittleEndian.Uint64(value))
		}
	})
}

// reclaimOnRequest searches the tables for garbage whenever a review asks for it, until ctx ends.
func (d *DB) reclaimOnRequest(ctx context.Context) {
	for {
		var estimate int64
		select {
		case estimate = <-d.reclaim:
		case <-ctx.Done():
			return
		}
		pauses := backoff.New(upkeepRetry, time.Hour)
		for {
			err := d.reclaimAll(ctx, estimate)
			if err == nil || ctx.Err() != nil {
				break
			}
			d.o.Logger.LogAttrs(ctx, slog.LevelWarn, "cannot free the space of deleted data, retrying", causeOf(err))
			if !pauses.Wait(ctx.Done()) {
				return
			}
		}
	}
}

// reclaimAll compacts the ranges that have much garbage, and then subtracts an estimate from d.garbage. A range
// that fails does not stop the others, which may free the space that it needs.
func (d *DB) reclaimAll(ctx context.Context, estimate int64) error {
	levels, err := d.pebble.SSTables()
	if err != nil {
		return err
	}
	var failed error
	for _, r := range rangesOf(levels[len(levels)-1]) {
		// A compaction must keep whatever a View can see.
		for d.views.Load()+d.compacting.Load() > 0 && wake.After(reviewEvery, ctx.Done()) {
		}
		start := time.Now()
		if err := d.reclaimRange(ctx, []byte(r.from), []byte(r.to)); err != nil {
			failed = err
		}
		if err := pause(ctx, restAfter(start)); err != nil {
			return err
		}
	}
	if failed != nil {
		return failed
	}
	return d.betweenCheckpoints(ctx, func() error {
		if err := d.pebble.Set(metaGarbage, encodeGarbage(d.garbage-estimate), pebble.NoSync); err != nil {
			return err
		}
		if _, err := d.pebble.AsyncFlush(); err != nil {
			return err
		}
		d.garbage -= estimate
		d.reclaiming = false
		return nil
	})
}

// reclaimRange compacts a range if its tables are much larger than its records. Checkpoints continue meanwhile.
func (d *DB) reclaimRange(ctx context.Context, from, to []byte) error {
	levels, err := d.pebble.SSTables(pebble.WithKeyRangeFilter(from, to), pebble.WithProperties(), pebble.WithApproximateSpanBytes())
	if err != nil {
		return err
	}
	tables := slices.Concat(levels...)
	if len(tables) == len(levels[len(levels)-1]) && !slices.ContainsFunc(tables, hasDeadEntries) {
		return nil
	}
	var size int64 // without compression
	for _, t := range tables {
		share := float64(t.ApproximateSpanBytes) / float64(t.Size)
		size += int64(share * float64(t.Properties.RawKeySize+t.Properties.RawValueSize))
	}
	if full, err := d.holds(ctx, from, to, size-max(size/rangeShare, minRangeGarbage)); full || err != nil {
		return err
	}
	if err := d.betweenCheckpoints(ctx, func() error { return d.touchBottom(from, to) }); err != nil {
		return err
	}
	return d.pebble.Compact(ctx, from, to, false)
}

// touchBottom makes the next compaction of a range rewrite the bottom tables that have dead entries; see
// compactRange. d.writing must be held, so that no key is written again after Compact has erased it.
func (d *DB) touchBottom(from, to []byte) error {
	levels, err := d.pebble.SSTables(pebble.WithKeyRangeFilter(from, to), pebble.WithProperties())
	if err != nil || d.compacting.Load() > 0 {
		return err
	}
	for _, t := range levels[len(levels)-1] {
		if hasDeadEntries(t) {
			err = errors.Join(err, d.rewrite(t.Smallest.UserKey))
		}
	}
	return err
}

// holds reports whether the live records of a range have at least the given size.
func (d *DB) holds(ctx context.Context, from, to []byte, size int64) (bool, error) {
	it, err := d.pebble.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
	if err != nil {
		return false, err
	}
	for ok := it.First(); ok && size > 0 && ctx.Err() == nil; ok = it.Next() {
		value := it.LazyValue()
		size -= int64(len(it.Key()) + entryOverhead + value.Len())
	}
	return size <= 0, errors.Join(it.Close(), ctx.Err())
}
