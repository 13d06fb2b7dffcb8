package memory

import (
	"context"

	"github.com/RaduBerinde/btreemap"

	"github.com/quern-io/quern/storage"
)

// keysPerCheck is the number of keys between checks of the context.
const keysPerCheck = 1024

// ScanKeys implements [storage.KeyScanner]. It returns ErrClosed, ErrShard or the context's error.
func (s *Store) ScanKeys(
	ctx context.Context, shards []uint32, ranges []storage.KeyRange, found func(inRange int, key []byte),
) error {
	var buffer []byte
	seen := 0
	for _, shard := range shards {
		if err := s.check(ctx, shard); err != nil {
			return err
		}
		keys := s.view(ctx, shard).copyKeys()
		for i, r := range ranges {
			keys.AscendFunc(btreemap.GE(string(r.From)), btreemap.LT(string(r.To)), func(key string, _ struct{}) bool {
				buffer = append(buffer[:0], key...)
				found(i, buffer)
				seen++
				return seen%keysPerCheck != 0 || ctx.Err() == nil
			})
		}
	}
	return ctx.Err()
}

// copyKeys returns a copy of v.keys. The two trees share their nodes until one is written.
func (v view) copyKeys() *btreemap.BTreeMap[string, struct{}] {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.keys().Clone()
}
