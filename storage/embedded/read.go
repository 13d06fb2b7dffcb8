package embedded

import (
	"context"
	"fmt"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/states"
)

// Read looks up keys in the tails and then in Pebble. It returns ErrClosed, ErrShard, the
// context's error (wrapped with ErrBroken if the store is broken), or the error from a corrupt or
// unreadable table.
func (s *Store) Read(ctx context.Context, shard uint32, keys [][]byte, found func(i int, value []byte)) error {
	if err := s.checkRead(ctx, shard); err != nil {
		return err
	}
	return s.reader(ctx).Read(shard, keys, found)
}

// reader returns a Reader that retries on the next generation if the current generation fails
// during the read. The retry is needed because the next generation deletes files that the failed
// generation may still be reading.
func (s *Store) reader(ctx context.Context) states.Reader {
	if past := states.Isolated(ctx); past != nil {
		return past
	}
	return func(from func(d *states.DB) error) error {
		for {
			g, err := s.acquire(ctx)
			if err != nil {
				return err
			}
			err = from(g.DB)
			failed := g.Failure() != nil
			g.Release()
			if err == nil {
				return nil
			}
			if !failed || ctx.Err() != nil {
				return fmt.Errorf("embedded: %w", err)
			}
		}
	}
}

func (s *Store) checkRead(ctx context.Context, shard uint32) error {
	if shard >= s.info.Shards {
		return fmt.Errorf("%w: shard %d, shard count %d", ErrShard, shard, s.info.Shards)
	}
	return ctx.Err()
}

// Scan yields the records of a shard in key order. Each record has the value that Read would
// return at the start of the scan or later. Scan returns the same errors as Read.
func (s *Store) Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return s.scan(ctx, states.Range{Shard: shard, From: from, To: to}, yield)
}

// ScanBackward is like Scan, but yields the records in descending key order.
func (s *Store) ScanBackward(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return s.scan(ctx, states.Range{Shard: shard, From: from, To: to, Backward: true}, yield)
}

func (s *Store) scan(ctx context.Context, r states.Range, yield func(key, value []byte) bool) error {
	if err := s.checkRead(ctx, r.Shard); err != nil {
		return err
	}
	return s.reader(ctx).Scan(ctx, r, yield)
}

// Survey implements storage.Surveyor. It returns the same errors as Read.
func (s *Store) Survey(ctx context.Context, probes []storage.Probe, found func(probe int, key, value []byte)) error {
	highest := uint32(0)
	for i := range probes {
		highest = max(highest, probes[i].Shard)
	}
	if err := s.checkRead(ctx, highest); err != nil {
		return err
	}
	return s.reader(ctx).Survey(ctx, probes, found)
}

// ScanKeys implements storage.KeyScanner. It returns the same errors as Read.
func (s *Store) ScanKeys(
	ctx context.Context, shards []uint32, ranges []storage.KeyRange, found func(inRange int, key []byte),
) error {
	for _, shard := range shards {
		if err := s.checkRead(ctx, shard); err != nil {
			return err
		}
	}
	return s.reader(ctx).ScanKeys(ctx, shards, ranges, found)
}

// Isolate implements storage.Isolator.
func (s *Store) Isolate(ctx context.Context, read func(context.Context) error) error {
	return s.reader(ctx).Isolate(ctx, read)
}

// Stamps implements storage.Stamper. It returns the same errors as Read.
func (s *Store) Stamps(ctx context.Context, prefixes [][]byte) ([]storage.Stamp, error) {
	return s.reader(ctx).Stamps(prefixes)
}

// Gather implements storage.Gatherer.
func (*Store) Gather(ctx context.Context, key []byte, found func(shard uint32, value []byte)) error {
	return states.Gather(ctx, key, found)
}

// Peek implements storage.Peeker.
func (*Store) Peek(ctx context.Context, probes []storage.Probe, values [][]byte) {
	states.Peek(ctx, probes, values)
}

// Merge implements storage.Merger.
func (*Store) Merge(ctx context.Context, m storage.Merge, found storage.MergeFunc) error {
	return states.Merge(ctx, m, found)
}
