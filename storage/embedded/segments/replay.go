package segments

import (
	"context"
	"fmt"
	"slices"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// replayBytes is the size of the batches that a Replayer commits together.
const replayBytes = 4 << 20

// Replayer writes commits into a store that nobody else uses. It joins many commits into one, so the store is
// consistent only after Flush.
type Replayer struct {
	store storage.Store
	// rows has each shard's epoch and time, as of the batches that have been flushed.
	rows []storage.Raised
	// pending holds the encoded batches that have not been flushed.
	pending []byte
}

// NewReplayer returns a Replayer for a store. It gives an epoch to the shards that have none.
func NewReplayer(ctx context.Context, store storage.Store) (*Replayer, error) {
	requests := make([]storage.Raise, store.Info().Shards)
	for i := range requests {
		requests[i] = storage.Raise{Shard: uint32(i), Epoch: 1}
	}
	rows, err := store.Raise(ctx, requests)
	if err != nil {
		return nil, fmt.Errorf("replay the log: %w", err)
	}
	return &Replayer{store: store, rows: rows}, nil
}

// Add writes a commit, at the latest with the next Flush.
func (r *Replayer) Add(ctx context.Context, c Commit) error {
	r.pending = append(r.pending, c.batches...)
	if len(r.pending) < replayBytes {
		return nil
	}
	return r.Flush(ctx)
}

// Put is like Add for a single record, which advances neither the epoch nor the time of its shard.
func (r *Replayer) Put(ctx context.Context, shard uint32, record storage.Record) error {
	batch := payload.AppendBatch(nil, &storage.Batch{Shard: shard, Records: []storage.Record{record}})
	return r.Add(ctx, Commit{batches: batch})
}

// Flush makes everything durable that has been added.
func (r *Replayer) Flush(ctx context.Context) error {
	if err := r.flush(ctx); err != nil {
		return fmt.Errorf("replay the log: %w", err)
	}
	return nil
}

// flush merges the batches of each shard into one, with their highest epoch, and commits them.
func (r *Replayer) flush(ctx context.Context) error {
	merged := make([]storage.Batch, len(r.rows))
	var b storage.Batch
	for rest := r.pending; len(rest) > 0; {
		b, rest = cutBatch(rest, b.Records[:0])
		if int(b.Shard) >= len(r.rows) {
			return fmt.Errorf("a commit has shard %d, shard count %d", b.Shard, len(r.rows))
		}
		m, row := &merged[b.Shard], r.rows[b.Shard]
		m.Shard = b.Shard
		m.Epoch = max(m.Epoch, b.Epoch, row.Epoch)
		m.Time = max(m.Time, b.Time, row.Time)
		m.Records = append(m.Records, b.Records...)
	}
	r.pending = r.pending[:0]
	merged = slices.DeleteFunc(merged, func(m storage.Batch) bool { return m.Epoch == 0 })
	var raises []storage.Raise
	for _, m := range merged {
		row := &r.rows[m.Shard]
		if m.Epoch > row.Epoch {
			raises = append(raises, storage.Raise{Shard: m.Shard, Epoch: m.Epoch})
		}
		row.Epoch, row.Time = m.Epoch, m.Time
	}
	if _, err := r.store.Raise(ctx, raises); err != nil {
		return err
	}
	for _, v := range r.store.Commit(ctx, merged) {
		if v.Status != storage.Done {
			return v.Err
		}
	}
	return nil
}
