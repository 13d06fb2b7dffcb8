package segments

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// replayBytes is the size of the batches that a Replayer commits together.
const replayBytes = 4 << 20

// replayTries is how often a Replayer sends batches whose outcome stays unclear.
const replayTries = 5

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

// Claim raises the epochs of all shards. That fences the commits in progress, and makes this process the owner of the
// shards. A store on a server notices the loss of a commit only for its owner.
func (r *Replayer) Claim(ctx context.Context) error {
	requests := make([]storage.Raise, len(r.rows))
	for i, row := range r.rows {
		requests[i] = storage.Raise{Shard: uint32(i), From: row.Epoch, Epoch: row.Epoch + 1}
	}
	return r.raise(ctx, requests)
}

func (r *Replayer) raise(ctx context.Context, requests []storage.Raise) error {
	rows, err := r.store.Raise(ctx, requests)
	if err != nil {
		return err
	}
	for i, q := range requests {
		if !rows[i].OK {
			return cmp.Or(rows[i].Err, fmt.Errorf("shard %d has epoch %d, expected %d", q.Shard, rows[i].Epoch, q.From))
		}
		r.rows[q.Shard].Epoch = q.Epoch
	}
	return nil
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
			raises = append(raises, storage.Raise{Shard: m.Shard, From: row.Epoch, Epoch: m.Epoch})
		}
		row.Time = m.Time
	}
	if err := r.raise(ctx, raises); err != nil {
		return err
	}
	return r.commit(ctx, merged)
}

// commit repeats all batches after an unclear outcome, which is safe because they only set and delete keys.
func (r *Replayer) commit(ctx context.Context, batches []storage.Batch) error {
	for try := 1; ; try++ {
		verdicts := r.store.Commit(ctx, batches)
		failed := slices.IndexFunc(verdicts, func(v storage.Verdict) bool { return v.Status != storage.Done })
		if failed < 0 {
			return nil
		}
		v := verdicts[failed]
		if v.Status != storage.Unclear || try == replayTries {
			return v.Err
		}
		if err := r.Claim(ctx); err != nil {
			return errors.Join(v.Err, err)
		}
		for i := range batches {
			batches[i].Epoch = r.rows[batches[i].Shard].Epoch
		}
	}
}
