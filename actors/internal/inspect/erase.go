package inspect

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/idempotency"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/wake"
)

// This file has the reads with which a compaction makes sure that no live record holds the data of a purged grain.

// deletionPoll is the interval at which AwaitSweeps looks at the store again.
const deletionPoll = 100 * time.Millisecond

// SessionsWithResults returns, for each selected shard, the highest numbers of each stored session that has
// results to erase.
func (ins *Inspector) SessionsWithResults(
	ctx context.Context, selects func(shard uint32) bool,
) (map[uint32]map[string]idempotency.SessionNumbers, error) {
	ctx, err := ins.prepareScan(ctx)
	if err != nil {
		return nil, err
	}
	found := make(map[uint32]map[string]idempotency.SessionNumbers)
	for shard := range ins.shards {
		if !selects(shard) {
			continue
		}
		found[shard], err = ins.readSessions(ctx, shard)
		if err != nil {
			return nil, scanError(ctx, err)
		}
	}
	return found, nil
}

func (ins *Inspector) readSessions(ctx context.Context, shard uint32) (map[string]idempotency.SessionNumbers, error) {
	ctx, cancel := context.WithTimeout(ctx, host.ReadTimeout)
	defer cancel()
	found := make(map[string]idempotency.SessionNumbers)
	prefix := record.AppendStateKey(nil, idempotency.SessionKindName, "")
	var broken error
	err := ins.store.Scan(ctx, shard, prefix, record.PrefixEnd(prefix), func(key, value []byte) bool {
		var ses idempotency.Session
		if err := ses.Decode(value); err != nil {
			broken = failure.New(failure.Internal,
				"a session in shard %d cannot be decoded, so its results cannot be erased: %v", shard, err)
			return false
		}
		if ses.Erase(ses.Highest()) {
			found[string(key[len(prefix):])] = ses.Highest()
		}
		return true
	})
	return found, cmp.Or(err, broken)
}

// AwaitSweeps waits until the results of purged grains have been erased, and their messages and the entries that were deleted
// before the call have left the store, in the shards of all nodes.
func (ins *Inspector) AwaitSweeps(ctx context.Context) error {
	for shard := range ins.shards {
		if err := ins.awaitShardSweeps(ctx, shard); err != nil {
			return failure.Wrap(err, failure.StoreUnavailable,
				"shard %d may still have deleted data to remove; check that a node with the program serves it: %v",
				shard, err)
		}
	}
	return nil
}

func (ins *Inspector) awaitShardSweeps(ctx context.Context, shard uint32) error {
	for _, prefix := range [][]byte{record.RepeatMarks(), record.PurgeMarks(), {record.TableGarbage}} {
		if err := ins.awaitDeletion(ctx, shard, prefix); err != nil {
			return err
		}
	}
	marks, err := ins.purgedInboxes(ctx, shard) // a purge that is repeated after a restore may have added one
	for _, mark := range marks {
		if err == nil {
			err = ins.awaitDeletion(ctx, shard, mark)
		}
	}
	return err
}

// purgedInboxes returns the keys of the marks of the inboxes whose purged messages are still being deleted; see record.PurgedMessages.
func (ins *Inspector) purgedInboxes(ctx context.Context, shard uint32) (marks [][]byte, _ error) {
	ctx, err := ins.prepareScan(ctx)
	if err != nil {
		return nil, err
	}
	inboxes, number := []byte{record.TableMail}, binary.BigEndian.AppendUint64(nil, record.PurgedMessages)
	err = ins.store.Scan(ctx, shard, inboxes, record.PrefixEnd(inboxes), func(key, _ []byte) bool {
		if bytes.HasSuffix(key, number) {
			marks = append(marks, bytes.Clone(key))
		}
		return true
	})
	return marks, err
}

// awaitDeletion waits until a shard has no record with a prefix, up to the last such record that it has now.
func (ins *Inspector) awaitDeletion(ctx context.Context, shard uint32, prefix []byte) error {
	for end := record.PrefixEnd(prefix); ; {
		current, err := ins.prepareScan(ctx)
		if err != nil {
			return err
		}
		found := false
		err = ins.store.ScanBackward(current, shard, prefix, end, func(key, _ []byte) bool {
			end = append(bytes.Clone(key), 0)
			found = true
			return false
		})
		if err != nil || !found {
			return err
		}
		if !wake.After(deletionPoll, ctx.Done()) {
			return ctx.Err()
		}
	}
}
