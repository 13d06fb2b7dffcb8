package states

import (
	"bytes"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/quern-io/quern/storage"
)

// Every change of a record passes through the active tail. So a tail that counts the writes to some prefixes knows that those
// records have not changed. Another tail, as after a checkpoint or an installed image, begins another series.

// lastSeries is the highest storage.Stamp.Series of this process. A store may replace its DB, so no DB can own the number.
var lastSeries atomic.Uint64

// writeCounter counts the records with some prefixes that a tail has got since the counter was added.
type writeCounter struct {
	series   uint64
	prefixes [][]byte
	initials [256]bool // the first bytes of the prefixes
	// writes has an element for each shard. It rises while the writer holds the shard's lock, so a lookup or a scan that
	// follows a load finds every record that the load has counted.
	writes []atomic.Uint64
	// gathered is the latest result of Tail.gather for a counter's only prefix, or nil.
	gathered atomic.Pointer[gatheredTail]
}

// total adds up the writes of all shards.
func (c *writeCounter) total() (sum uint64) {
	for shard := range c.writes {
		sum += c.writes[shard].Load()
	}
	return sum
}

// note counts a record if its key has one of the prefixes.
func (c *writeCounter) note(shard uint32, key []byte) {
	if len(key) == 0 || !c.initials[key[0]] {
		return
	}
	if slices.ContainsFunc(c.prefixes, func(prefix []byte) bool { return bytes.HasPrefix(key, prefix) }) {
		c.writes[shard].Add(1)
	}
}

// Stamps implements storage.Stamper.
func (r Reader) Stamps(prefixes [][]byte) (stamps []storage.Stamp, err error) {
	err = r(func(d *DB) error {
		if d.base != nil {
			return errors.ErrUnsupported
		}
		c := d.Active().counterOf(prefixes)
		stamps = make([]storage.Stamp, len(c.writes))
		for shard := range stamps {
			stamps[shard] = storage.Stamp{Series: c.series, Writes: c.writes[shard].Load()}
		}
		return nil
	})
	return stamps, err
}

// counterOf returns the counter of some prefixes. The writer maintains it from then on.
func (t *Tail) counterOf(prefixes [][]byte) *writeCounter {
	if c := t.findCounter(prefixes); c != nil {
		return c
	}
	t.applying.Lock()
	defer t.applying.Unlock()
	c := t.findCounter(prefixes)
	if c == nil {
		c = &writeCounter{series: lastSeries.Add(1), prefixes: prefixes, writes: make([]atomic.Uint64, len(t.shards))}
		for _, prefix := range prefixes {
			c.initials[prefix[0]] = true
		}
		t.counters.Store(new(append(slices.Clip(*t.counters.Load()), c)))
	}
	return c
}

func (t *Tail) findCounter(prefixes [][]byte) *writeCounter {
	for _, c := range *t.counters.Load() {
		if slices.EqualFunc(c.prefixes, prefixes, bytes.Equal) {
			return c
		}
	}
	return nil
}
