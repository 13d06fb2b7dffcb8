package states

import (
	"bytes"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/quern-io/quern/internal/sys/prefetch"
	"github.com/quern-io/quern/storage/internal/payload"
)

// rowCache has records that snapshots have looked up in Pebble, which takes twenty times as long. It lies behind the tails, so
// commits never touch it. Like a keyCache, it serves only the readers that begin between two checkpoints, so it is never out
// of date. A nil cache keeps nothing.
type rowCache struct {
	limit int // of the size of each part
	parts [rowParts]rowPart
}

const (
	// rowParts is the number of parts, which grow separately.
	rowParts = 16
	// minRowPart is the least size of a part, so that a store with tiny tails has a cache too.
	minRowPart = 16 << 10
	// rowOverhead is the most memory that rowTable.slots needs for a record.
	rowOverhead = 22
	// rowsPerPart is the number of the largest records that fill a part.
	rowsPerPart = 8
)

// rowPart has the records with some hashes. Its readers take no lock, because a page looks up many records, and each lock
// would move between the caches of the processors.
type rowPart struct {
	table atomic.Pointer[rowTable] // nil while the part is empty

	mu sync.Mutex // guards the fields below, and the writes to the table
	// records is the number of the table's records, and used is their size.
	records, used int
	// refused adds up the sizes of the records for which there was no room.
	refused int
}

// rowTable is a hash table that is only added to, and is replaced when it is full. It has no pointers to scan.
type rowTable struct {
	// slots uses linear probing, and is at most three quarters full. A slot is 0 if it is empty. Otherwise its high half is a
	// fingerprint, and its low half is 1 more than the start of the record in text. A slot is set after its record has been written.
	slots []atomic.Uint64
	// text has the records, encoded as in a tail. They never change, so a reader may keep a value.
	text []byte
}

// rowFingerprint stands for a key and its shard. The fingerprints of one key differ for all shards, because the factor is odd.
func rowFingerprint(shard uint32, hash uint64) uint32 {
	return uint32(hash/rowParts) + shard*0x9e3779b1
}

// find returns the slot that has a fingerprint, or else the one that would get it, together with its value.
func (t *rowTable) find(fingerprint uint32) (slot *atomic.Uint64, value uint64) {
	for i := fingerprint; ; i++ {
		slot = &t.slots[i&uint32(len(t.slots)-1)]
		value = slot.Load()
		if value == 0 || uint32(value>>32) == fingerprint {
			return slot, value
		}
	}
}

func newRowCache(o *Options) *rowCache {
	return &rowCache{limit: int(max(o.rowBytes()/rowParts, minRowPart))}
}

// get returns the value that Pebble has for a key, if the cache knows it. The caller must not modify the value.
func (c *rowCache) get(shard uint32, hash uint64, key []byte) (value []byte, found bool) {
	stored, value, _, _, found := payload.DecodeRecord(c.likelyRecord(shard, hash))
	if !found || !bytes.Equal(stored, key) {
		return nil, false
	}
	return value, true
}

// tableOf returns the table that would have a hash, or nil.
func (c *rowCache) tableOf(hash uint64) *rowTable {
	if c == nil {
		return nil
	}
	return c.parts[hash%rowParts].table.Load()
}

// prefetchSlot requests the memory that likelyRecord reads.
func (c *rowCache) prefetchSlot(shard uint32, hash uint64) {
	if t := c.tableOf(hash); t != nil {
		prefetch.Lines(unsafe.Pointer(&t.slots[rowFingerprint(shard, hash)&uint32(len(t.slots)-1)])) //nolint:gosec // nothing reads through the pointer
	}
}

// likelyRecord returns the memory that begins with the only record that may belong to a shard and a hash, or nil. It does if
// its key has that hash.
func (c *rowCache) likelyRecord(shard uint32, hash uint64) []byte {
	t := c.tableOf(hash)
	if t == nil {
		return nil
	}
	_, slot := t.find(rowFingerprint(shard, hash))
	if slot == 0 {
		return nil
	}
	return t.text[uint32(slot)-1:]
}

// add keeps a copy of a record, if there is room for it and no other has its fingerprint. A full part is emptied by the same rule as
// a keyCache.
func (c *rowCache) add(shard uint32, hash uint64, key, value []byte) {
	size := len(key) + len(value) + payload.RecordOverhead
	if c == nil || size+rowOverhead > c.limit/rowsPerPart {
		return
	}
	p := &c.parts[hash%rowParts]
	p.mu.Lock()
	defer p.mu.Unlock()
	t := p.makeRoom(size, c.limit)
	if t == nil {
		p.refused += size + rowOverhead
		if p.refused >= renewAfter*c.limit {
			p.table.Store(nil)
			p.records, p.used = 0, 0
			p.refused = 0
		}
		return
	}
	fingerprint, start := rowFingerprint(shard, hash), p.used
	if slot, taken := t.find(fingerprint); taken == 0 {
		p.used = len(payload.AppendRecord(t.text[:start], key, value, false))
		p.records++
		slot.Store(uint64(fingerprint)<<32 | uint64(start+1))
	}
}

// makeRoom returns the part's table once that has room for a further record, or nil if the part would exceed its limit. p.mu must be held.
func (p *rowPart) makeRoom(size, limit int) *rowTable {
	old := p.table.Load()
	if old == nil {
		old = new(rowTable)
	}
	records, needed := p.records+1, p.used+size
	switch {
	case max(needed, len(old.text))+records*rowOverhead > limit:
		return nil
	case needed <= len(old.text) && 4*records <= 3*len(old.slots):
		return old
	}
	slots, text := len(old.slots), old.text
	if 4*records > 3*slots {
		slots = max(2, 2*slots)
	}
	if needed > len(text) {
		share := int(int64(limit) * int64(needed) / int64(needed+records*rowOverhead)) // of the text, if further records are like these
		text = make([]byte, min(2*needed, share))
		copy(text, old.text[:p.used])
	}
	t := &rowTable{slots: make([]atomic.Uint64, slots), text: text} // the readers of the old text must not see later slots
	for i := range old.slots {
		if value := old.slots[i].Load(); value != 0 {
			slot, _ := t.find(uint32(value >> 32))
			slot.Store(value)
		}
	}
	p.table.Store(t)
	return t
}
