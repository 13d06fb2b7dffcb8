package states

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"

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
		var c cursor
		c.Iterator, err = d.pebble.NewIter(&pebble.IterOptions{
			LowerBound: appendStateKey(nil, shard, keys[0]),
			UpperBound: append(appendStateKey(nil, shard, keys[len(keys)-1]), 0),
		})
		if err != nil {
			return 0, fmt.Errorf("read shard %d: %w", shard, err)
		}
		defer func() { err = cmp.Or(err, c.Close()) }()
		c.First()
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
type cursor struct{ *pebble.Iterator }

func (c cursor) get(key []byte, i int, found func(i int, value []byte)) error {
	if c.Valid() && bytes.Compare(c.Key(), key) < 0 {
		c.SeekGE(key)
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

// Scan yields each record only once, even if the DB is replaced during the scan; see DB.Scan.
func (r Reader) Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	next := bytes.Clone(from) // the smallest key that has not been yielded
	return r(func(d *DB) error {
		return d.Scan(ctx, shard, next, to, func(key, value []byte) bool {
			next = append(append(next[:0], key...), 0)
			return yield(key, value)
		})
	})
}

// get returns the latest value of key, if a tail contains the key.
func (t *tails) get(shard uint32, key []byte) (value []byte, deleted, ok bool) {
	hash := xxhash.Sum64(key)
	value, deleted, ok = t.active.get(shard, hash, key)
	if !ok && t.frozen != nil {
		value, deleted, ok = t.frozen.get(shard, hash, key)
	}
	return value, deleted, ok
}

func (d *DB) get(key []byte, i int, found func(i int, value []byte)) error {
	value, closer, err := d.pebble.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	found(i, value)
	return closer.Close()
}

// Scan yields the records of a shard with from <= key < to, in key order. Each record has the
// value that Read would return at the start of the scan or later. The key and the value are valid
// only during the call to yield.
func (d *DB) Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) (err error) {
	t := d.tails.Load()
	active := newRun(t.active, shard, from, to)
	defer active.end()
	frozen := new(run)
	if t.frozen != nil {
		frozen = newRun(t.frozen.Tail, shard, from, to)
		defer frozen.end()
	}
	it, err := d.pebble.NewIter(&pebble.IterOptions{
		LowerBound: appendStateKey(nil, shard, from),
		UpperBound: upperBound(shard, to),
	})
	if err != nil {
		return fmt.Errorf("scan shard %d: %w", shard, err)
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	return merge(ctx, active, frozen, it, yield)
}

func upperBound(shard uint32, to []byte) []byte {
	if len(to) > 0 {
		return appendStateKey(nil, shard, to)
	}
	b := []byte{kindState, 0, 0, 0, 0}
	// This cannot overflow, because there are at most 65,536 shards.
	binary.BigEndian.PutUint32(b[1:], shard+1)
	return b
}

// scanCheck is the number of records between checks of the context.
const scanCheck = 1024

// firstItems is the number of records that a scan fetches from a tail at first, because most scans
// need only a few. Each further fetch is four times as large.
const firstItems = 64

// keptItems limits the capacity of a buffer that is kept for reuse.
const keptItems = 1024

// run iterates over the records of a tail during a scan, fetching the records in parts.
type run struct {
	tail  *Tail
	shard uint32
	to    []byte
	part  []Item
	items []Item // the records of the current part that are still unread
	most  int    // the size of the next part; 0 if the current part is the last
}

// runs is a pool of finished runs, whose buffers are reused.
var runs = sync.Pool{New: func() any { return new(run) }}

func newRun(t *Tail, shard uint32, from, to []byte) *run {
	r, _ := runs.Get().(*run)
	*r = run{tail: t, shard: shard, to: to, part: r.part, most: firstItems}
	r.take(from)
	return r
}

// end returns the run to the pool, after clearing the references that would keep the run's tail in
// memory.
func (r *run) end() {
	if cap(r.part) <= keptItems {
		clear(r.part[:cap(r.part)])
		*r = run{part: r.part}
		runs.Put(r)
	}
}

func (r *run) take(from []byte) {
	r.part = r.tail.first(r.part[:0], r.shard, from, r.to, r.most)
	r.items = r.part
	if len(r.items) < r.most {
		r.most = 0
	} else {
		r.most *= 4
	}
}

// The method named "is" reports whether the next record has the given key.
func (r *run) is(key []byte) bool { return len(r.items) > 0 && bytes.Equal(r.items[0].Key, key) }

// next returns the next record and advances past it.
func (r *run) next() Item {
	one := r.items[0]
	if r.items = r.items[1:]; len(r.items) == 0 && r.most > 0 {
		r.take(append(bytes.Clone(one.Key), 0))
	}
	return one
}

// merge yields the records of three sorted sources in key order. If a key is in several sources,
// the active tail takes precedence over the frozen tail, and the frozen tail over Pebble.
func merge(ctx context.Context, active, frozen *run, it *pebble.Iterator, yield func(key, value []byte) bool) error {
	const prefix = 5
	valid := it.First()
	for n := 1; ; n++ {
		if n%scanCheck == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
		if !valid && it.Error() != nil {
			return it.Error()
		}
		key, ok := smallest(active.items, frozen.items, it, valid)
		if !ok {
			return nil
		}
		var value []byte
		deleted := false
		// Go from the oldest source to the newest, so that the newest value wins.
		stored := valid && bytes.Equal(it.Key()[prefix:], key)
		if stored {
			value = it.Value()
		}
		for _, r := range []*run{frozen, active} {
			if r.is(key) {
				one := r.next()
				value, deleted = one.Value, one.Deleted
			}
		}
		if !deleted && !yield(key, value) {
			return nil
		}
		if stored {
			valid = it.Next()
		}
	}
}

func smallest(active, frozen []Item, it *pebble.Iterator, valid bool) (key []byte, ok bool) {
	if valid {
		key, ok = it.Key()[5:], true
	}
	if len(frozen) > 0 && (!ok || bytes.Compare(frozen[0].Key, key) < 0) {
		key, ok = frozen[0].Key, true
	}
	if len(active) > 0 && (!ok || bytes.Compare(active[0].Key, key) < 0) {
		key, ok = active[0].Key, true
	}
	return key, ok
}
