package actors

import (
	"context"
	"time"

	"github.com/quern-io/quern/actors/internal/epochs"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/storage"
)

// Package internal/epochs documents these names, which a restore or a new owner needs.

// ReviveDelay is how long a store must stay closed after [Revive].
const ReviveDelay = epochs.ReviveDelay

// Revive prepares a store that was rolled back, for example to a backup, for the next node that opens it.
func Revive(ctx context.Context, store storage.Store, now time.Time) error {
	return epochs.Revive(ctx, store, now)
}

// NextEpoch returns the epoch with which to take over a shard that has the given epoch.
func NextEpoch(found uint64, now time.Time) uint64 { return epochs.Next(found, now) }

// PurgeMarks returns the prefix of the keys that purges write. Each purge writes one such key.
func PurgeMarks() []byte { return record.PurgeMarks() }

// RepeatPurge returns the record that makes the shard's next owner repeat the purge that has written a key.
func RepeatPurge(mark []byte) storage.Record { return storage.Record{Key: record.RepeatMark(mark)} }

// DescribeRecord names the record with the given key for an operator.
func DescribeRecord(key []byte) string { return record.Describe(key) }
