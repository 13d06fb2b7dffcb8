package actors

import (
	"context"
	"fmt"

	"github.com/quern-io/quern/storage"
)

// A release without indexes creates grains without entries, and leaves the markers alone. A cluster
// rejects such a node, but nothing stops it from opening the store on its own. A standalone node therefore
// writes each of its epochs into the markers. If it later finds a higher epoch in the store, another
// program has owned the shard, and a pass adds any missing entries. The indexes stay in use meanwhile,
// because a restore or a crash during the start has the same effect. A cluster's markers have no epoch, so
// between two runs of a cluster such a program goes unnoticed, and only a migration adds the entries.

// ReadEpochs tells the runtime that it belongs to a standalone node. It must be called before any shard
// is served.
func (r *Runtime) ReadEpochs(ctx context.Context) error {
	if !r.HasIndexes() {
		return nil
	}
	requests := make([]storage.Raise, len(r.shards))
	for i := range requests {
		requests[i].Shard = uint32(i) // the store refuses epoch 0, and reports the shard's epoch
	}
	refused, err := r.store.Raise(ctx, requests)
	if err != nil {
		return fmt.Errorf("actors: cannot read the epochs of the shards: %w", err)
	}
	found := make([]uint64, len(refused))
	for i, row := range refused {
		if row.Err != nil {
			return fmt.Errorf("actors: cannot read the epoch of shard %d: %w", i, row.Err)
		}
		found[i] = row.Epoch
	}
	r.foundEpochs = found
	return nil
}

// mayLackEntries reports whether another program may have written to the shard since it stored a marker.
// A cluster cannot tell for a marker that a standalone node has stored.
func (ix *indexes) mayLackEntries(m *marker) bool {
	s := ix.shard
	switch {
	case len(m.GetIndexes()) == 0:
		return false
	case s.rt.foundEpochs == nil:
		return m.GetEpoch() != 0
	default:
		return m.GetEpoch() < s.rt.foundEpochs[s.id]
	}
}

// updateEpoch makes the next commit store the marker if its epoch is out of date.
func (ix *indexes) updateEpoch(m *marker) {
	epoch := uint64(0)
	if s := ix.shard; s.rt.foundEpochs != nil && len(m.GetIndexes()) > 0 {
		epoch = s.ownership.epoch()
	}
	if m.GetEpoch() != epoch {
		m.Epoch, m.unstored = epoch, true
	}
}
