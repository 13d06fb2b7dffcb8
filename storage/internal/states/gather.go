package states

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/storage"
)

// Gather implements storage.Gatherer for the snapshot in a context. Between two checkpoints, only the first call for a key
// reads Pebble. The key must not be empty.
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
	active := t.active.gather(hash, key)
	for shard, value := range stored {
		r := active.records[shard]
		if active.limit > t.limit { // the records may be newer than the snapshot
			r.value, r.deleted, r.found = t.active.get(uint32(shard), hash, key, t.limit)
		}
		if !r.found && t.frozen != nil {
			r.value, r.deleted, r.found = t.frozen.get(uint32(shard), hash, key, noLimit)
		}
		switch {
		case r.found && !r.deleted:
			found(uint32(shard), r.value)
		case !r.found && value != nil:
			found(uint32(shard), value)
		}
	}
	return ctx.Err()
}

// gatheredTail has the records of one key in each shard of a tail. It is immutable.
type gatheredTail struct {
	records []tailRecord
	// limit is the lowest limit of a reader that is known to see exactly these records.
	limit uint64
	// writes is the total of the key's counter at that limit.
	writes uint64
}

// tailRecord has the results of Tail.get.
type tailRecord struct {
	value          []byte
	deleted, found bool
}

// gather returns the latest records of a key. It looks them up only if the key has been written since the last call.
func (t *Tail) gather(hash uint64, key []byte) *gatheredTail {
	c := t.findCounter([][]byte{key})
	if c == nil {
		c = t.counterOf([][]byte{bytes.Clone(key)})
	}
	if g := c.gathered.Load(); g != nil && g.writes == c.total() {
		return g
	}
	t.applying.Lock()
	defer t.applying.Unlock()
	g := &gatheredTail{records: make([]tailRecord, len(t.shards)), limit: t.applied + 1, writes: c.total()}
	for shard := range g.records {
		r := &g.records[shard]
		r.value, r.deleted, r.found = t.get(uint32(shard), hash, key, noLimit)
	}
	c.gathered.Store(g)
	return g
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
