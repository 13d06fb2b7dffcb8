package memory

import (
	"github.com/RaduBerinde/btreemap"

	"github.com/quern-io/quern/storage"
)

// Copy produces a copy of a shard for the shard's next owner. It produces the copy chunk by chunk
// while commits continue; a record that changes after being copied is sent again. A Copy is not
// safe for concurrent use.
type Copy struct {
	sh    *shard
	chunk Chunk // the move and the number of the next chunk

	// sh.mu guards the fields below. The copy first walks the keys in order: last is the last
	// key copied, walked is set when the walk is complete, and changed holds the keys that were
	// written after the walk had passed them.
	last    string
	begun   bool
	walked  bool
	changed map[string]struct{}
	// rest is the remainder of a value that did not fit in the last chunk.
	rest storage.Record
}

// Copy starts copying a shard for the given move, and abandons any earlier copy of that shard.
// Copy panics if the shard does not exist.
func (s *Store) Copy(shard uint32, move [16]byte) *Copy {
	sh := &s.shards[shard]
	sh.mu.Lock()
	defer sh.mu.Unlock()
	sh.copy = &Copy{sh: sh, chunk: Chunk{Move: move}, changed: make(map[string]struct{})}
	return sh.copy
}

// Next returns the next chunk, of about the given size in bytes, and the number of records known to
// remain. The caller must not modify the chunk. By setting the argument "frozen", the caller
// promises that there will be no more commits. In that case, the chunk that completes the copy is
// marked as the last chunk.
func (c *Copy) Next(size int, frozen bool) (p Chunk, remaining int) {
	c.sh.mu.Lock()
	defer c.sh.mu.Unlock()
	p = Chunk{Move: c.chunk.Move, Number: c.chunk.Number, Clock: c.sh.time}
	c.chunk.Number++
	switch {
	case len(c.rest.Value) > 0:
		c.add(&p, c.rest, size)
	case !c.walked:
		c.walk(&p, size)
	default:
		c.again(&p, size)
	}
	if remaining = len(c.changed); !c.walked {
		remaining += max(1, len(c.sh.records))
	}
	p.More = len(c.rest.Value) > 0
	if p.More {
		remaining++
	}
	p.Last = frozen && remaining == 0
	return p, remaining
}

// Walked reports whether every record has been copied at least once.
func (c *Copy) Walked() bool {
	c.sh.mu.Lock()
	defer c.sh.mu.Unlock()
	return c.walked
}

// add adds a record, or as much of the record as fits, to p, and returns how many more bytes fit
// in p.
func (c *Copy) add(p *Chunk, r storage.Record, size int) int {
	c.rest = storage.Record{}
	if len(r.Value) > size {
		c.rest = storage.Record{Key: r.Key, Value: r.Value[size:]}
		r.Value = r.Value[:size]
	}
	p.Records = append(p.Records, r)
	return size - len(r.Key) - len(r.Value)
}

// walk continues through the keys in order.
func (c *Copy) walk(p *Chunk, size int) {
	c.sh.sort()
	from := btreemap.Min[string]()
	if c.begun {
		from = btreemap.GT(c.last)
	}
	for key := range c.sh.order.Ascend(from, btreemap.Max[string]()) {
		if size <= 0 {
			return
		}
		c.begun, c.last = true, key
		size = c.add(p, storage.Record{Key: []byte(key), Value: *c.sh.records[key]}, size)
	}
	c.walked = true
}

// again copies the records that have changed since Copy.walk copied them.
func (c *Copy) again(p *Chunk, size int) {
	for key := range c.changed {
		if size <= 0 {
			return
		}
		delete(c.changed, key)
		r := storage.Record{Key: []byte(key), Delete: true}
		if v := c.sh.records[key]; v != nil {
			r.Value, r.Delete = *v, false
		}
		size = c.add(p, r, size)
	}
}

// noteWrite is called for each record that is written.
func (c *Copy) noteWrite(key []byte) {
	if c.walked || (c.begun && string(key) <= c.last) {
		c.changed[string(key)] = struct{}{}
	}
}

// Close ends the copy, so that commits no longer track changes for the copy.
func (c *Copy) Close() {
	c.sh.mu.Lock()
	defer c.sh.mu.Unlock()
	if c.sh.copy == c {
		c.sh.copy = nil
	}
}
