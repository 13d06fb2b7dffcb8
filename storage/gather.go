package storage

import (
	"context"
	"errors"
)

// Gatherer is an [Isolator] that reads one small record of all shards for much less than a lookup in each of them.
type Gatherer interface {
	// Gather passes the value of a key to found for each shard that has the key. The value is valid only during that
	// call. The store may cache the records, so callers must use only a few different keys, none of which is empty.
	//
	// Gather returns errors.ErrUnsupported, and finds nothing, unless ctx has a snapshot of this store.
	Gather(ctx context.Context, key []byte, found func(shard uint32, value []byte)) error
}

// Gather calls [Gatherer.Gather]. It returns errors.ErrUnsupported if r is not a Gatherer.
func Gather(ctx context.Context, r Reader, key []byte, found func(shard uint32, value []byte)) error {
	if g, ok := r.(Gatherer); ok && SnapshotOf(ctx) != nil {
		return g.Gather(ctx, key, found)
	}
	return errors.ErrUnsupported
}
