package stored

import (
	"cmp"
	"context"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/storage"
)

// ReadOnlySince returns the time at which the last shard of a store became read-only, or zero if any accepts writes.
func ReadOnlySince(ctx context.Context, store storage.Store) (time.Time, error) {
	var last int64
	for shard := range store.Info().Shards {
		var blocks record.Blocks
		var malformed error
		err := store.Read(ctx, shard, [][]byte{{record.TableBlocks}}, func(_ int, value []byte) {
			blocks, malformed = record.DecodeBlocks(value)
		})
		since, readOnly := blocks[record.ReadOnly]
		if err != nil || !readOnly {
			return time.Time{}, cmp.Or(err, malformed)
		}
		last = max(last, since)
	}
	return time.UnixMilli(last), nil
}
