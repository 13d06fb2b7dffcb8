package segments

import (
	"context"
	"fmt"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// replayBytes is the size of the batches that a Replayer commits together.
const replayBytes = 4 << 20

// Replayer writes commits into a store that nobody else uses, and that accepts several batches of a shard
// in one call, as the embedded store does. It joins many commits into one, so the store is consistent only
// after Flush.
type Replayer struct {
	store storage.Store
	// rows has each shard's epoch and time, as of the batches that have been flushed.
	rows []storage.Raised
	// pending holds the encoded batches that have not been flushed.
	pending []byte
	// These slices are reused by each flush.
	batches []storage.Batch
	records []storage.Record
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

// flush raises each shard to the highest epoch of its batches, and commits all batches with that epoch.
func (r *Replayer) flush(ctx context.Context) error {
	r.batches, r.records = r.batches[:0], r.records[:0]
	var raises []storage.Raise
	for rest := r.pending; len(rest) > 0; {
		var b storage.Batch
		first := len(r.records)
		b, rest = cutBatch(rest, r.records)
		r.records = b.Records
		b.Records = b.Records[first:]
		if int(b.Shard) >= len(r.rows) {
			return fmt.Errorf("a commit has shard %d, shard count %d", b.Shard, len(r.rows))
		}
		row := &r.rows[b.Shard]
		if b.Epoch > row.Epoch {
			row.Epoch = b.Epoch
			raises = append(raises, storage.Raise{Shard: b.Shard, Epoch: b.Epoch})
		}
		row.Time = max(row.Time, b.Time)
		b.Time = row.Time
		r.batches = append(r.batches, b)
	}
	r.pending = r.pending[:0]
	if _, err := r.store.Raise(ctx, raises); err != nil {
		return err
	}
	for i := range r.batches {
		r.batches[i].Epoch = r.rows[r.batches[i].Shard].Epoch
	}
	for _, v := range r.store.Commit(ctx, r.batches) {
		if v.Status != storage.Done {
			return v.Err
		}
	}
	return nil
}
