package postgres

import (
	"context"
	"fmt"

	"github.com/quern-io/quern/storage"
)

var (
	_ storage.Keeper = (*Store)(nil)
	_ storage.Keeper = (*Spread)(nil)
)

// Keep implements [storage.Keeper] with a cut, as in [Store.Cut].
func (s *Store) Keep(ctx context.Context, use func(context.Context, storage.Reader) error) error {
	return keepCut(ctx, s.tryCut, use)
}

// Keep implements [storage.Keeper] with a cut, as in [Spread.Cut].
func (s *Spread) Keep(ctx context.Context, use func(context.Context, storage.Reader) error) error {
	return keepCut(ctx, s.tryCut, use)
}

func keepCut(ctx context.Context, try cutter, use func(context.Context, storage.Reader) error) error {
	c, err := takeCut(ctx, try)
	if err != nil {
		return err
	}
	defer c.close(ctx)
	reader := make(cutReader)
	for _, n := range c {
		if storage.WantsSettled(ctx) {
			if err := n.store.settle(ctx, timelineOf(n.conn)); err != nil {
				return err
			}
		}
		for _, f := range n.shards {
			reader[f.Shard] = n
		}
	}
	return use(ctx, reader)
}

// A cutReader is the storage.Reader of a cut. It has the snapshot from which each shard is read.
type cutReader map[uint32]*snapshot

func (r cutReader) fetch(ctx context.Context, l *lookup) error {
	n, ok := r[l.shard]
	if !ok {
		return fmt.Errorf("%w: shard %d, shard count %d", ErrShard, l.shard, len(r))
	}
	return n.fetch(ctx, l)
}

// Read implements storage.Reader.
func (r cutReader) Read(ctx context.Context, shard uint32, keys [][]byte, found func(i int, value []byte)) error {
	l := &lookup{shard: shard, keys: keys}
	if err := r.fetch(ctx, l); err != nil {
		return err
	}
	for _, v := range l.values {
		found(v.i, v.value)
	}
	return nil
}

// Scan implements storage.Reader.
func (r cutReader) Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return scanPages(ctx, shard, &span{from: from, to: to}, r.fetch, yield)
}

// ScanBackward implements storage.Reader.
func (r cutReader) ScanBackward(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return scanPages(ctx, shard, &span{from: from, to: to, backward: true}, r.fetch, yield)
}
