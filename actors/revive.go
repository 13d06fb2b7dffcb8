package actors

import (
	"context"
	"time"

	"github.com/quern-io/quern/actors/internal/epochs"
	"github.com/quern-io/quern/storage"
)

// Package internal/epochs documents these names, which a restore needs.

// ReviveDelay is how long a store must stay closed after [Revive].
const ReviveDelay = epochs.ReviveDelay

// Revive prepares a store that was rolled back, for example to a backup, for the next node that opens it.
func Revive(ctx context.Context, store storage.Store, now time.Time) error {
	return epochs.Revive(ctx, store, now)
}

// EpochBeyond returns an epoch that no other copy of a store can have reached by now, given that the store
// had an epoch at a time.
func EpochBeyond(epoch uint64, at, now time.Time) uint64 { return epochs.Beyond(epoch, at, now) }
