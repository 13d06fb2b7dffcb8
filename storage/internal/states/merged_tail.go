package states

import (
	"bytes"
	"cmp"
	"slices"
	"sync"

	"github.com/RaduBerinde/btreemap"
	"github.com/cespare/xxhash/v2"
)

// tailOrder is the sorted index of the keys that a tail has with a prefix, in all shards. Like an order, it exists only
// once it has been read, and its readers do the sorting.
type tailOrder struct {
	prefix []byte

	// mu guards the next three fields, which are as in order. It is taken before the lock of a shard.
	mu     sync.Mutex
	keys   *btreemap.BTreeMap[placedRef, struct{}]
	chunks [][]byte
	sought []byte

	// addedMu is taken after the lock of a shard.
	addedMu sync.Mutex
	added   []placedRef // the keys that the writer has added since the last read
}

func (o *tailOrder) key(ref uint64) []byte {
	if ref == soughtRef {
		return o.sought
	}
	return keyAt(o.chunks, ref)
}

func (o *tailOrder) compare(a, b placedRef) int {
	return cmp.Or(bytes.Compare(o.key(a.ref), o.key(b.ref)), cmp.Compare(a.shard, b.shard))
}

func (o *tailOrder) add(r placedRef) {
	o.addedMu.Lock()
	defer o.addedMu.Unlock()
	o.added = append(o.added, r)
}

// orderOf returns the order of a prefix. The writer notes new keys for it from then on.
func (t *Tail) orderOf(prefix []byte) *tailOrder {
	if o := t.findOrder(prefix); o != nil {
		return o
	}
	t.applying.Lock()
	defer t.applying.Unlock()
	o := t.findOrder(prefix)
	if o == nil {
		o = &tailOrder{prefix: prefix}
		t.merged.Store(new(append(slices.Clip(*t.merged.Load()), o)))
	}
	return o
}

func (t *Tail) findOrder(prefix []byte) *tailOrder {
	for _, o := range *t.merged.Load() {
		if bytes.Equal(o.prefix, prefix) {
			return o
		}
	}
	return nil
}

// sortMerged inserts all missing keys into an order. o.mu must be held. It blocks the writer only to copy one hash table.
func (t *Tail) sortMerged(o *tailOrder) {
	o.addedMu.Lock()
	missing := o.added
	o.added = nil
	o.addedMu.Unlock()
	if o.keys == nil {
		o.keys = btreemap.New[placedRef, struct{}](orderDegree, o.compare)
		missing = t.appendWithPrefix(missing, o.prefix)
		slices.SortFunc(missing, func(a, b placedRef) int { return cmp.Compare(a.ref, b.ref) }) // see Tail.sort
	}
	o.chunks = *t.chunks.Load()
	for _, r := range missing {
		o.keys.ReplaceOrInsert(r, struct{}{})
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

// mergedRun is like a run, for the keys of all shards. The tail must be frozen, or be read with a limit.
type mergedRun struct {
	tail  *Tail
	order *tailOrder
	limit uint64 // see tails
	keys  Range  // its shard is ignored
	// start is the first place that a forward run has not read, or the last one that a backward run has read.
	start Item

	page, items []Item // as in run
	most        int
}

// begin starts to read a range, and fetches the given number of records.
func (r *mergedRun) begin(keys Range, first int) {
	r.keys, r.most = keys, first
	r.start = Item{Key: keys.From}
	if keys.Backward {
		r.start = Item{Key: keys.To}
	}
	r.take()
}

func (r *mergedRun) take() {
	o := r.order
	o.mu.Lock()
	defer o.mu.Unlock()
	r.tail.sortMerged(o)
	r.page = r.page[:0]
	visit := func(at placedRef, _ struct{}) bool {
		key := o.key(at.ref)
		if !r.keys.contains(key) {
			return false
		}
		if _, deleted, found := r.tail.get(at.shard, xxhash.Sum64(key), key, r.limit); found {
			r.page = append(slices.Grow(r.page, r.most-len(r.page)), Item{Key: key, Deleted: deleted, shard: at.shard})
		}
		return len(r.page) < r.most
	}
	o.sought = r.start.Key
	if start := (placedRef{r.start.shard, soughtRef}); r.keys.Backward {
		o.keys.DescendFunc(btreemap.LT(start), btreemap.Min[placedRef](), visit)
	} else {
		o.keys.AscendFunc(btreemap.GE(start), btreemap.Max[placedRef](), visit)
	}
	o.sought = nil
	r.items = r.page
	if len(r.items) < r.most {
		r.most = 0
	} else {
		r.most = min(4*r.most, maxItems)
	}
}

// peek returns the next record, or nil. It is valid until the next call of peek.
func (r *mergedRun) peek() *Item {
	if len(r.items) == 0 && r.most > 0 {
		r.start = r.page[len(r.page)-1]
		if !r.keys.Backward {
			r.start.shard++
		}
		r.take()
	}
	if len(r.items) == 0 {
		return nil
	}
	return &r.items[0]
}
