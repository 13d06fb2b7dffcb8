package actors

import (
	"context"

	"github.com/quern-io/quern/actors/internal/entries"
)

// sweepHost implements sweep.Shard.
type sweepHost struct{ shardHost }

func (h sweepHost) ReadGarbage(ctx context.Context, from []byte) (*entries.Garbage, error) {
	return h.collections.entries.ReadGarbage(ctx, from)
}

func (h sweepHost) Delete(found *entries.Garbage) (changed, inUse bool) {
	size, inUse := h.collections.entries.Sweep(found)
	h.gate.charge(size)
	return size > 0, inUse
}
