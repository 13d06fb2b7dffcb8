package states

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/storage"
)

// Read looks up keys in the tails and then in Pebble. It returns the number of keys that were
// looked up.
func (d *DB) Read(shard uint32, keys [][]byte, found func(i int, value []byte)) (done int, err error) {
	ahead := readAhead{length: len(keys)}
	probe := func(i int) storage.Probe { return storage.Probe{Shard: shard, From: keys[i]} }
	ahead.recall(&d.waits.keys[int(shard)%len(d.waits.keys)])
	for done < len(keys) && err == nil {
		if ahead.due(done) {
			done = ahead.run(context.Background(), d, done, probe, func(i int, _, value []byte) { found(i, value) })
		} else {
			done, err = d.read(shard, keys[done:], done, &ahead, nil, found)
		}
	}
	return done, err
}

// read looks up the keys that a list has from the index first on, until helpers are due. It returns the index of the
// list's next read, and passes such indexes to found too. If c is nil, read uses a cursor of its own.
func (d *DB) read(shard uint32, keys [][]byte, first int, ahead *readAhead, c *cursor, found func(i int, value []byte)) (next int, err error) {
	// Load the tails before reading from Pebble. Any change that the tails no longer contain is
	// then already in Pebble.
	t := d.tails.Load()
	own := cursor{walks: ahead.end == 0}
	defer func() { err = cmp.Or(err, own.close()) }()
	if c == nil {
		c = &own
	}
	var rows *rowCache
	if d.base != nil { // any other reader may open its iterator after a checkpoint has begun
		rows = t.rows
	}
	for n, key := range keys {
		i, hash := first+n, xxhash.Sum64(key)
		value, deleted, ok := t.get(shard, hash, key)
		if !ok {
			value, ok = rows.get(shard, hash, key)
		}
		if ok {
			if !deleted {
				found(i, value)
			}
			continue
		}
		if c.Iterator == nil {
			if err := c.open(d, shard, keys[n:]); err != nil {
				return i, fmt.Errorf("read shard %d: %w", shard, err)
			}
		}
		c.sought = appendStateKey(slices.Grow(c.sought[:0], statePrefix+len(key)), shard, key)
		wait := c.seek(c.sought)
		keep := func(i int, value []byte) {
			if !c.walks { // a walk is cheap, and reads too much
				rows.add(shard, hash, key, value)
			}
			found(i, value)
		}
		if err := yieldAt(c.Iterator, c.sought, i, keep); err != nil {
			return i, fmt.Errorf("read shard %d: %w", shard, err)
		}
		if wait >= minWait {
			c.walks = false
			ahead.note(wait)
			if ahead.due(i + 1) {
				return i + 1, nil
			}
		}
	}
	return first + len(keys), nil
}

const (
	// statePrefix is the number of bytes that appendStateKey puts before a key.
	statePrefix = 5
	// manyKeys is the number of ascending keys at which a walk becomes cheaper than separate lookups.
	manyKeys = 16
)

// cursor looks up a list of keys with one iterator, which keeps its tables open.
type cursor struct {
	*pebble.Iterator

	disk   diskTimer
	sought []byte // a buffer
	// walks is set for many keys in ascending order, as an import has them. A missing key then usually costs only one
	// comparison. A walk cannot use the filters, so it ends once it has waited for the disk.
	walks bool

	// Only a walk uses these fields.
	gaps   *gapReports
	end    []byte // the iterator's upper bound
	from   []byte // where the latest move has started
	passed int64  // see entriesPassed
	begun  bool
}

func (c *cursor) open(d *DB, shard uint32, keys [][]byte) (err error) {
	o := d.lookupOptions()
	c.walks = c.walks && len(keys) >= manyKeys && slices.IsSortedFunc(keys, bytes.Compare)
	if c.walks {
		c.gaps = d.gaps
		c.end = append(appendStateKey(nil, shard, keys[len(keys)-1]), 0)
		o.LowerBound, o.UpperBound = appendStateKey(nil, shard, keys[0]), c.end
	}
	c.Iterator, err = d.newIter(&o)
	return err
}

func (c *cursor) close() error {
	if c.Iterator == nil {
		return nil
	}
	return c.Close()
}

// seek moves to a key if that exists, and returns how long it has waited for the disk.
func (c *cursor) seek(key []byte) time.Duration {
	switch {
	case !c.walks:
		// New bounds keep Pebble from trying a few steps first, which can read a needless block [source: iterator.go,
		// TrySeekUsingNext].
		c.SetBounds(key, nil)
		c.SeekPrefixGE(key)
	case c.behind(key):
		c.walkTo(key)
	default:
		return 0
	}
	return c.disk.lap(c.Iterator)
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

// walkTo moves to the first record at or after a key that the cursor is behind.
func (c *cursor) walkTo(key []byte) {
	if c.begun {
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
}

// yieldAt passes an iterator's value to found, if the iterator is at the given key.
func yieldAt(it *pebble.Iterator, key []byte, i int, found func(i int, value []byte)) error {
	if !it.Valid() || !bytes.Equal(it.Key(), key) {
		return it.Error()
	}
	value, err := it.ValueAndErr()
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
func (t *tails) get(shard uint32, hash uint64, key []byte) (value []byte, deleted, ok bool) {
	value, deleted, ok = t.active.get(shard, hash, key, t.limit)
	if !ok && t.frozen != nil {
		value, deleted, ok = t.frozen.get(shard, hash, key, noLimit)
	}
	return value, deleted, ok
}

// lookupOptions returns the options of an iterator that looks up single keys. A filter is far larger than a block of
// records, so it only helps if it stays cached.
func (d *DB) lookupOptions() pebble.IterOptions {
	return pebble.IterOptions{UseL6Filters: !d.largeFilters.Load()}
}

// get looks up a key in Pebble. It uses an iterator, because Pebble's Get ignores the filters of the bottom level,
// which has most of the data.
func (d *DB) get(key []byte, i int, found func(i int, value []byte)) (err error) {
	it, err := d.newIter(new(d.lookupOptions()))
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	it.SeekPrefixGE(key)
	return yieldAt(it, key, i, found)
}
