package states

import (
	"bytes"
	"sync"
)

// rowCache has records that snapshots have looked up in Pebble, which takes twenty times as long. It lies behind the tails, so
// commits never touch it. Like a keyCache, it serves only the readers that begin between two checkpoints, so it is never out
// of date. A nil cache keeps nothing.
type rowCache struct {
	limit int // of the size of each part
	parts [rowParts]rowPart
}

const (
	// rowParts is the number of parts, which have separate locks.
	rowParts = 16
	// minRowPart is the least size of a part, so that a store with tiny tails has a cache too.
	minRowPart = 16 << 10
	// rowOverhead is the memory that rowPart.places needs for a record.
	rowOverhead = 48
	// rowsPerPart is the number of the largest records that fill a part.
	rowsPerPart = 8
)

// rowPart has the records with some hashes. Its records have no pointers for the garbage collector to scan.
type rowPart struct {
	mu sync.RWMutex
	// places locates records by the hash of their key. Of two records with the same hash, it has the later one.
	places map[uint64]rowPlace
	// text has keys and values. It is only appended to or replaced, so a reader may keep a value.
	text []byte
	// refused adds up the sizes of the records for which there was no room.
	refused int
}

// rowPlace locates a record in rowPart.text, where its value follows its key.
type rowPlace struct{ shard, key, value, end uint32 }

func newRowCache(o *Options) *rowCache {
	return &rowCache{limit: int(max(o.ReadCacheBytes/rowParts, minRowPart))}
}

// get returns the value that Pebble has for a key, if the cache knows it. The caller must not modify the value.
func (c *rowCache) get(shard uint32, hash uint64, key []byte) (value []byte, found bool) {
	if c == nil {
		return nil, false
	}
	p := &c.parts[hash%rowParts]
	p.mu.RLock()
	at, found := p.places[hash]
	text := p.text
	p.mu.RUnlock()
	if !found || at.shard != shard || !bytes.Equal(text[at.key:at.value], key) {
		return nil, false
	}
	return text[at.value:at.end:at.end], true
}

// add keeps a copy of a record, if there is room for it. A full part is emptied by the same rule as a keyCache.
func (c *rowCache) add(shard uint32, hash uint64, key, value []byte) {
	size := len(key) + len(value)
	if c == nil || size+rowOverhead > c.limit/rowsPerPart {
		return
	}
	p := &c.parts[hash%rowParts]
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.makeRoom(size, c.limit) {
		p.refused += size + rowOverhead
		if p.refused >= renewAfter*c.limit {
			p.places, p.text = nil, nil
			p.refused = 0
		}
		return
	}
	if p.places == nil {
		p.places = make(map[uint64]rowPlace)
	}
	start := len(p.text)
	p.text = append(append(p.text, key...), value...)
	p.places[hash] = rowPlace{shard, uint32(start), uint32(start + len(key)), uint32(len(p.text))}
}

// makeRoom makes p.text large enough for a further record, and reports whether the part is then within its limit. p.mu must be held.
func (p *rowPart) makeRoom(size, limit int) bool {
	records, needed := len(p.places)+1, len(p.text)+size
	if max(needed, cap(p.text))+records*rowOverhead > limit {
		return false
	}
	if needed > cap(p.text) {
		share := int(int64(limit) * int64(needed) / int64(needed+records*rowOverhead)) // of the text, if further records are like these
		p.text = append(make([]byte, 0, min(2*needed, share)), p.text...)
	}
	return true
}
