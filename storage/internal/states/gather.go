package states

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/storage"
)

// Gather implements storage.Gatherer for the snapshot in a context. Between two checkpoints, only the first call for a key
// reads Pebble.
func Gather(ctx context.Context, key []byte, found func(shard uint32, value []byte)) error {
	d, ok := storage.SnapshotOf(ctx).(*DB)
	if !ok {
		return errors.ErrUnsupported
	}
	t := d.tails.Load()
	stored := t.keys.findGathered(key)
	if stored == nil {
		var err error
		if stored, err = d.gatherStored(key, len(t.active.shards)); err != nil {
			return fmt.Errorf("read all shards: %w", err)
		}
		t.keys.addGathered(key, stored)
	}
	hash := xxhash.Sum64(key)
	for shard, value := range stored {
		exists := value != nil
		if newer, deleted, ok := t.get(uint32(shard), hash, key); ok {
			value, exists = newer, !deleted
		}
		if exists {
			found(uint32(shard), value)
		}
	}
	return ctx.Err()
}

// gatherStored returns the value that Pebble has for a key in each shard, or nil.
func (d *DB) gatherStored(key []byte, shards int) (values [][]byte, err error) {
	it, err := d.newIter(new(d.lookupOptions()))
	if err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	values = make([][]byte, shards)
	keep := func(shard int, value []byte) { values[shard] = append([]byte{}, value...) }
	var sought []byte
	for shard := range values {
		sought = appendStateKey(sought[:0], uint32(shard), key)
		it.SeekPrefixGE(sought)
		if err := yieldAt(it, sought, shard, keep); err != nil {
			return nil, err
		}
	}
	return values, nil
}

// findGathered returns a result of gatherStored, or nil.
func (c *keyCache) findGathered(key []byte) [][]byte {
	if c == nil {
		return nil
	}
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.gathered[string(key)]
}

func (c *keyCache) addGathered(key []byte, values [][]byte) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.gathered == nil {
		c.gathered = make(map[string][][]byte)
	}
	c.gathered[string(key)] = values
}
