package epochs

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/storage"
)

// ReviveDelay is how long a store must stay closed after [Revive]. The ceiling on epochs rises by
// one per second, and three epochs are needed: one for Revive, one for the first start, and one
// for an early change of owner.
const ReviveDelay = 3 * time.Second

// Revive prepares a store that was rolled back, for example to a backup, for the next node that
// opens the store. Revive pauses the grains, makes them writable, and gives every shard an epoch that the store
// has never reached ([Beyond]), so that future versions, fencing tokens and routes are higher than any
// value that a client may still hold. No node may have the store open. If Revive fails, it can
// safely be called again.
//
// The new epoch is just above the highest epoch that any store may use at the given time. The
// caller must keep the store closed for [ReviveDelay], so that the next restore gets a higher
// epoch.
func Revive(ctx context.Context, store storage.Store, now time.Time) error {
	shards := store.Info().Shards
	requests := make([]storage.Raise, shards)
	var incarnation [16]byte
	_, _ = rand.Read(incarnation[:]) // never fails
	raise := func(epoch uint64) ([]storage.Raised, error) {
		for i := range requests {
			requests[i] = storage.Raise{Shard: uint32(i), Epoch: epoch, Incarnation: incarnation}
		}
		return store.Raise(ctx, requests)
	}
	rows, err := raise(1) // only to learn the current epochs
	if err != nil {
		return err
	}
	var highest uint64
	var last int64
	for _, r := range rows {
		highest = max(highest, r.Epoch)
		last = max(last, r.Time)
	}
	at := time.UnixMilli(last)
	if last == 0 { // nothing was ever committed
		at = now
	}
	epoch := Beyond(highest, at, now)
	if epoch >= Last {
		return fmt.Errorf("actors: the store's next epoch would be too large: %d, limit %d", epoch, Last-1)
	}
	if rows, err = raise(epoch); err != nil {
		return err
	}
	batches := make([]storage.Batch, shards)
	paused := storage.Record{Key: []byte{record.TablePause}, Value: binary.BigEndian.AppendUint64(nil, uint64(now.UnixMilli()))}
	for i, r := range rows {
		if !r.OK {
			return fmt.Errorf("actors: shard %d has epoch %d, expected %d: a node is using the store", i, r.Epoch, epoch)
		}
		began := max(r.Time, now.UnixMilli())
		lineage := storage.Record{Key: []byte{record.TableLineage}, Delete: true} // invalidates the cursors of changes
		records := []storage.Record{paused, record.Restore(epoch << Shift), record.LostPeriod(r.Time, began), lineage}
		blocks, err := writable(ctx, store, requests[i].Shard)
		if err != nil {
			return err
		}
		records = append(records, blocks...)
		// The next restore uses this time to compute how far the epoch was ahead of the clock.
		batches[i] = storage.Batch{Shard: requests[i].Shard, Epoch: epoch, Time: began, Records: records}
	}
	for i, v := range store.Commit(ctx, batches) {
		if v.Status != storage.Done {
			return fmt.Errorf("actors: shard %d: %w", i, v.Err)
		}
	}
	return nil
}

// writable returns the records that make a read-only shard accept writes, and keep its other blocks.
func writable(ctx context.Context, store storage.Store, shard uint32) ([]storage.Record, error) {
	key := []byte{record.TableBlocks}
	var blocks record.Blocks
	err := store.Read(ctx, shard, [][]byte{key}, func(_ int, value []byte) {
		blocks, _ = record.DecodeBlocks(value) // a damaged record is left to an operator
	})
	if _, readOnly := blocks[record.ReadOnly]; err != nil || !readOnly {
		return nil, err
	}
	delete(blocks, record.ReadOnly)
	return []storage.Record{{Key: key, Value: blocks.Append(nil), Delete: len(blocks) == 0}}, nil
}
