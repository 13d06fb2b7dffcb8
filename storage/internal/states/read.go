package states

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"
)

// Read looks up keys in the tails and then in Pebble. It returns the number of keys that were
// looked up.
func (d *DB) Read(shard uint32, keys [][]byte, found func(i int, value []byte)) (done int, err error) {
	// Load the tails before reading from Pebble. Any change that the tails no longer contain is
	// then already in Pebble.
	t := d.tails.Load()
	get := d.get
	if len(keys) >= manyKeys && slices.IsSortedFunc(keys, bytes.Compare) {
		c := cursor{gaps: d.gaps, end: append(appendStateKey(nil, shard, keys[len(keys)-1]), 0)}
		c.Iterator, err = d.newIter(&pebble.IterOptions{LowerBound: appendStateKey(nil, shard, keys[0]), UpperBound: c.end})
		if err != nil {
			return 0, fmt.Errorf("read shard %d: %w", shard, err)
		}
		defer func() { err = cmp.Or(err, c.Close()) }()
		get = c.get
	}
	var buf []byte
	for i, key := range keys {
		value, deleted, ok := t.get(shard, key)
		if ok {
			if !deleted {
				found(i, value)
			}
			continue
		}
		buf = appendStateKey(buf[:0], shard, key)
		if err := get(buf, i, found); err != nil {
			return i, fmt.Errorf("read shard %d: %w", shard, err)
		}
	}
	return len(keys), nil
}

// manyKeys is the number of keys at which a cursor becomes cheaper than separate lookups.
const manyKeys = 16

// cursor looks up keys in ascending order, as an import does. A missing key usually costs only one
// comparison.
type cursor struct {
	*pebble.Iterator

	gaps   *gapReports
	end    []byte // the iterator's upper bound
	from   []byte // where the latest move has started
	passed int64  // see entriesPassed
	begun  bool
}

// behind reports whether the cursor must move to reach the key.
func (c *cursor) behind(key []byte) bool {
	return !c.begun || (c.Valid() && bytes.Compare(c.Key(), key) < 0)
}

// report notes a gap if the cursor has passed many entries since it was at c.from.
func (c *cursor) report() {
	before := c.passed
	c.passed = entriesPassed(c.Iterator)
	switch {
	case c.passed-before <= minGap:
	case c.Valid():
		c.gaps.add(c.from, c.Key())
	default:
		c.gaps.add(c.from, c.end)
	}
}

func (c *cursor) get(key []byte, i int, found func(i int, value []byte)) error {
	if c.begun && c.behind(key) {
		c.from = append(c.from[:0], c.Key()...)
		c.Next() // suffices for neighbours, as in a pass over a kind, and is cheaper than a seek
		c.report()
	}
	if c.behind(key) {
		c.begun = true
		c.from = append(c.from[:0], key...)
		c.SeekGE(key)
		c.report()
	}
	if !c.Valid() || !bytes.Equal(c.Key(), key) {
		return c.Error()
	}
	value, err := c.ValueAndErr()
	if err == nil {
		found(i, value)
	}
	return err
}

// Reader passes the current DB to a callback. If that DB fails during the call, the Reader runs
// the callback again with the DB's replacement.
type Reader func(from func(d *DB) error) error

// Read looks up all keys; see DB.Read.
func (r Reader) Read(shard uint32, keys [][]byte, found func(i int, value []byte)) error {
	done := 0
	return r(func(d *DB) error {
		n, err := d.Read(shard, keys[done:], func(i int, value []byte) { found(done+i, value) })
		done += n
		return err
	})
}

// get returns the latest value of key, if a tail contains the key.
func (t *tails) get(shard uint32, key []byte) (value []byte, deleted, ok bool) {
	hash := xxhash.Sum64(key)
	value, deleted, ok = t.active.get(shard, hash, key, t.limit)
	if !ok && t.frozen != nil {
		value, deleted, ok = t.frozen.get(shard, hash, key, noLimit)
	}
	return value, deleted, ok
}

// get looks up a key in Pebble. It uses an iterator, because Pebble's Get ignores the filters of the bottom level,
// which has most of the data. A filter is far larger than a block of records, so it only helps if it stays cached.
func (d *DB) get(key []byte, i int, found func(i int, value []byte)) (err error) {
	it, err := d.newIter(&pebble.IterOptions{UseL6Filters: !d.largeFilters.Load()})
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	if !it.SeekPrefixGE(key) || !bytes.Equal(it.Key(), key) {
		return nil // Close returns any error
	}
	value, err := it.ValueAndErr()
	if err == nil {
		found(i, value)
	}
	return err
}
