package states

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"sync"
	"unsafe"

	"github.com/RaduBerinde/btreemap"
	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/internal/sys/prefetch"
	"github.com/quern-io/quern/storage/internal/payload"
)

// tailIndex has the keys that a tail has with a prefix, in all shards, sorted. The first reader builds it,
// and later readers insert the new keys.
type tailIndex struct {
	prefix []byte

	// mu guards the next three fields, which are as in order. It is taken before the lock of a shard.
	mu     sync.Mutex
	keys   *btreemap.BTreeMap[tailEntry, struct{}]
	chunks [][]byte
	sought []byte

	// addedMu is taken after the lock of a shard.
	addedMu sync.Mutex
	added   []placedRef // the records since the last read that have added, deleted or restored a key
}

// tailEntry is a key of a tailIndex. It has no pointers for the garbage collector to scan.
//
// Invariant: of the records that the index has taken in, none after ref has changed whether the key is deleted.
type tailEntry struct {
	// head is the start of the key after the index's prefix. It decides most comparisons without a visit to the record.
	head    uint64
	ref     uint64
	shard   uint32
	deleted bool
}

func (o *tailIndex) key(ref uint64) []byte {
	if ref == soughtRef {
		return o.sought
	}
	return keyAt(o.chunks, ref)
}

// headOf returns the start of any key after a prefix, so that a lower head means a lower key.
func headOf(key, prefix []byte) uint64 {
	rest, inside := bytes.CutPrefix(key, prefix)
	switch {
	case inside:
		return keyPrefix(rest)
	case bytes.Compare(key, prefix) < 0:
		return 0
	default:
		return math.MaxUint64
	}
}

func (o *tailIndex) compare(a, b tailEntry) int {
	if a.head != b.head {
		return cmp.Compare(a.head, b.head)
	}
	return cmp.Or(bytes.Compare(o.key(a.ref), o.key(b.ref)), cmp.Compare(a.shard, b.shard))
}

func (o *tailIndex) add(r placedRef) {
	o.addedMu.Lock()
	defer o.addedMu.Unlock()
	o.added = append(o.added, r)
}

// indexOf returns the index of a prefix. The writer notes new keys for it from then on.
func (t *Tail) indexOf(prefix []byte) *tailIndex {
	if o := t.findIndex(prefix); o != nil {
		return o
	}
	t.applying.Lock()
	defer t.applying.Unlock()
	o := t.findIndex(prefix)
	if o == nil {
		o = &tailIndex{prefix: prefix}
		t.global.Store(new(append(slices.Clip(*t.global.Load()), o)))
	}
	return o
}

func (t *Tail) findIndex(prefix []byte) *tailIndex {
	for _, o := range *t.global.Load() {
		if bytes.Equal(o.prefix, prefix) {
			return o
		}
	}
	return nil
}

// sortGlobal inserts all missing keys into an index. o.mu must be held. It blocks the writer only to copy one hash table.
func (t *Tail) sortGlobal(o *tailIndex) {
	o.addedMu.Lock()
	missing := o.added
	o.added = nil
	o.addedMu.Unlock()
	if o.keys == nil {
		o.keys = btreemap.New[tailEntry, struct{}](orderDegree, o.compare)
		missing = t.appendWithPrefix(missing, o.prefix)
		slices.SortFunc(missing, func(a, b placedRef) int { return cmp.Compare(a.ref, b.ref) }) // see Tail.sort
	}
	o.chunks = *t.chunks.Load()
	for _, r := range missing {
		key, _, deleted, _, _ := payload.DecodeRecord(at(o.chunks, r.ref))
		o.keys.ReplaceOrInsert(tailEntry{head: headOf(key, o.prefix), ref: r.ref, shard: r.shard, deleted: deleted}, struct{}{})
	}
}

// appendWithPrefix appends a record for each key with a prefix.
func (t *Tail) appendWithPrefix(found []placedRef, prefix []byte) []placedRef {
	var slots []slot
	for shard := range t.shards {
		s := &t.shards[shard]
		s.mu.RLock()
		slots = append(slots[:0], s.slots...)
		s.mu.RUnlock()
		chunks := *t.chunks.Load()
		for _, e := range slots {
			if e.ref != 0 && bytes.HasPrefix(keyAt(chunks, e.ref), prefix) {
				found = append(found, placedRef{uint32(shard), e.ref})
			}
		}
	}
	return found
}

// tailEntries iterates over the keys that a tail has in one range of all shards after another. The tail must be frozen, or be read with a
// limit. The zero value has no keys.
type tailEntries struct {
	tail  *Tail
	order *tailIndex
	limit uint64 // see tails
	keys  Range  // its shard is ignored
	// start is the first place that a forward read has not fetched, or the last one that a backward read has fetched.
	start entry
	// page has the entries of the latest fetch, and next is the index of the first one that has not been taken.
	page []entry
	next int
	// found is a buffer.
	found []tailEntry
	most  int // the size of the next fetch, or 0 if the range has ended
}

// open prepares r for a tail. It keeps the buffers.
func (r *tailEntries) open(t *Tail, prefix []byte, limit uint64) {
	*r = tailEntries{tail: t, order: t.indexOf(prefix), limit: limit, page: r.page, found: r.found}
}

// close makes r like the zero value, but keeps the buffers.
func (r *tailEntries) close() {
	clear(r.page)
	*r = tailEntries{page: r.page[:0], found: r.found}
}

// begin starts to read a range, and fetches the given number of entries.
func (r *tailEntries) begin(keys Range, first int) {
	if r.tail == nil {
		return
	}
	r.keys, r.most = keys, first
	r.start = entry{key: keys.From}
	if keys.Backward {
		r.start = entry{key: keys.To}
	}
	r.fetch()
}

// fetch replaces the page. The new one may be empty although the range continues.
func (r *tailEntries) fetch() {
	chunks := r.search()
	clear(r.page)
	r.page, r.next = r.page[:0], 0
	for _, e := range r.found {
		r.start = entry{key: keyAt(chunks, e.ref), shard: e.shard, deleted: e.deleted}
		exists := true
		if r.limit != noLimit && e.ref >= r.limit {
			_, r.start.deleted, exists = r.tail.get(e.shard, xxhash.Sum64(r.start.key), r.start.key, r.limit)
		}
		if exists {
			r.page = append(r.page, r.start)
		}
	}
	if !r.keys.Backward {
		r.start.shard++
	}
	if len(r.found) < r.most {
		r.most = 0
	} else {
		r.most = min(4*r.most, maxItems)
	}
}

// search sets r.found to the next r.most keys of the range, and requests their records. It returns the chunks that have those.
func (r *tailEntries) search() [][]byte {
	o := r.order
	o.mu.Lock()
	defer o.mu.Unlock()
	r.tail.sortGlobal(o)
	r.found = r.found[:0]
	end := r.keys.To
	if r.keys.Backward {
		end = r.keys.From
	}
	endHead := headOf(end, o.prefix)
	visit := func(e tailEntry, _ struct{}) bool {
		belowEnd := e.head < endHead || (e.head == endHead && bytes.Compare(o.key(e.ref), end) < 0)
		if belowEnd == r.keys.Backward {
			return false
		}
		prefetch.Lines(unsafe.Pointer(&at(o.chunks, e.ref)[0])) //nolint:gosec // nothing reads through the pointer
		r.found = append(r.found, e)
		return len(r.found) < r.most
	}
	o.sought = r.start.key
	start := tailEntry{head: headOf(o.sought, o.prefix), ref: soughtRef, shard: r.start.shard}
	if r.keys.Backward {
		o.keys.DescendFunc(btreemap.LT(start), btreemap.Min[tailEntry](), visit)
	} else {
		o.keys.AscendFunc(btreemap.GE(start), btreemap.Max[tailEntry](), visit)
	}
	o.sought = nil
	return o.chunks
}

// take returns the next entry, or nil. It is valid until the next call.
func (r *tailEntries) take() *entry {
	for r.next == len(r.page) {
		if r.most == 0 {
			return nil
		}
		r.fetch()
	}
	r.next++
	return &r.page[r.next-1]
}
