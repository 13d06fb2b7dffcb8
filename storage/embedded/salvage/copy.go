package salvage

import (
	"cmp"
	"context"
	"fmt"
	"strconv"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/states"
)

const (
	// batchBytes is the approximate size of the batches that CopyTo commits.
	batchBytes = 512 << 10
	// namedDoubts is the number of doubtful records that are reported by name, for each hole.
	namedDoubts = 1000
)

// CopyTo writes everything readable into a store that no node has used yet, and reports the holes in the tables.
// If the store is nil, it only reports. It returns the size of the records, and calls progress, which may be nil,
// with the number of finished shards.
func (s *Source) CopyTo(ctx context.Context, into storage.Store, progress func(shards uint32)) (size int64, err error) {
	w := &copier{Source: s, into: into}
	if err := w.raise(ctx); err != nil {
		return 0, err
	}
	var holes []*hole
	m := merger{fs: s.fs, found: func(h *hole) {
		holes = append(holes, h)
		s.reportHole(h)
	}}
	var failed error
	err = m.run(ctx, s.tables, func(v *version, doubt *hole) bool {
		shard, key, isRow, ok := states.ParseKey(v.key)
		if _, changed := s.changes[shard][string(key)]; changed || isRow || !ok {
			return true
		}
		if doubt != nil {
			s.reportDoubt(v.key, doubt)
		}
		if progress != nil && shard != w.batch.Shard {
			progress(shard)
		}
		failed = w.add(ctx, shard, storage.Record{Key: key, Value: v.value})
		return failed == nil
	})
	if err := cmp.Or(err, failed); err != nil {
		return 0, err
	}
	for _, h := range holes {
		if h.doubted > namedDoubts {
			s.lost("%d more records %s may have older values", h.doubted-namedDoubts, s.rangeName(h))
		}
	}
	for shard, changes := range s.changes {
		for _, r := range changes {
			if err := w.add(ctx, shard, r); err != nil {
				return 0, err
			}
		}
	}
	return w.total, w.flush(ctx)
}

func (s *Source) reportHole(h *hole) {
	switch {
	case h.onlyDeletions || states.BeforeRecords(h.to) || states.AfterRecords(h.from):
		s.lost("%s is damaged outside its records: %v", h.path, h.cause)
	default:
		s.lost("%s has lost its records %s: %v", h.path, s.rangeName(h), h.cause)
	}
}

func (s *Source) reportDoubt(key []byte, h *hole) {
	h.doubted++
	if h.doubted <= namedDoubts {
		s.lost("%s is saved, but may have an older value: a later change or deletion may be lost with %s", s.keyName(key), h.path)
	}
}

func (s *Source) rangeName(h *hole) string {
	return "between " + s.keyName(h.from) + " and " + s.keyName(h.to)
}

// keyName describes a key of Pebble.
func (s *Source) keyName(stored []byte) string {
	shard, key, _, ok := states.ParseKey(stored)
	name := strconv.Quote(string(key))
	switch {
	case states.BeforeRecords(stored):
		return "the first key"
	case !ok:
		return "the last key"
	case s.report.KeyName != nil:
		name = s.report.KeyName(key)
	}
	return fmt.Sprintf("%s in shard %d", name, shard)
}

// copier collects records into batches.
type copier struct {
	*Source

	into        storage.Store // may be nil
	batch       storage.Batch
	size, total int64
}

func (w *copier) emptyBatch(shard uint32) storage.Batch {
	return storage.Batch{Shard: shard, Epoch: max(w.rows[shard].Epoch, 1), Time: w.rows[shard].Time}
}

// raise restores the epochs of all shards.
func (w *copier) raise(ctx context.Context) error {
	w.batch = w.emptyBatch(0)
	if w.into == nil {
		return nil
	}
	requests := make([]storage.Raise, w.Shards)
	for shard := range w.Shards {
		requests[shard] = storage.Raise{Shard: shard, Epoch: w.emptyBatch(shard).Epoch}
	}
	_, err := w.into.Raise(ctx, requests)
	return err
}

func (w *copier) add(ctx context.Context, shard uint32, r storage.Record) error {
	if r.Delete {
		return nil
	}
	size := int64(len(r.Key) + len(r.Value))
	if shard != w.batch.Shard || w.size+size > batchBytes {
		if err := w.flush(ctx); err != nil {
			return err
		}
		w.batch, w.size = w.emptyBatch(shard), 0
	}
	w.batch.Records = append(w.batch.Records, r)
	w.size += size
	w.total += size
	return nil
}

func (w *copier) flush(ctx context.Context) error {
	if w.into == nil || len(w.batch.Records) == 0 {
		return nil
	}
	return w.into.Commit(ctx, []storage.Batch{w.batch})[0].Err
}
