package states

import (
	"bytes"
	"slices"
	"sync"

	"github.com/RaduBerinde/btreemap"
	"github.com/cespare/xxhash/v2"
)

// order is the sorted index of one shard's keys in a tail. The hash tables are unordered, because
// writes and point reads need no order, so scans maintain the index. After the first scan of a
// shard, the writer notes each new key, and the next scan inserts those keys. A scan therefore pays
// a logarithmic cost for each new key, and the writer does not wait while a scan inserts many keys.
type order struct {
	mu sync.Mutex
	// keys holds, for each key, the ref of a record with that key. The record may have been
	// superseded. keys is nil until the shard is scanned.
	keys *btreemap.BTreeMap[uint64, struct{}]
	// chunks contains the records of all refs in keys.
	chunks [][]byte
	// sought is the key that soughtRef stands for.
	sought []byte
}

const (
	// soughtRef is not the ref of any record; see slot. soughtRef stands for the key in
	// order.sought, so that the index can be searched for any key.
	soughtRef = 0
	// orderDegree is the degree of the B-tree. A node of the tree holds up to twice that many keys.
	orderDegree = 32
	// maxLockedInserts is the number of keys that a scan may insert while it blocks the writer.
	maxLockedInserts = 64
)

func (o *order) key(ref uint64) []byte {
	if ref == soughtRef {
		return o.sought
	}
	return keyAt(o.chunks, ref)
}

func (o *order) compare(a, b uint64) int { return bytes.Compare(o.key(a), o.key(b)) }

func (o *order) insert(refs []uint64) {
	for _, ref := range refs {
		o.keys.ReplaceOrInsert(ref, struct{}{})
	}
}

// walk calls yield for the keys of r, in r's direction, until yield returns false.
func (o *order) walk(r Range, yield func(key []byte) bool) {
	visit := func(ref uint64, _ struct{}) bool {
		key := o.key(ref)
		return r.contains(key) && yield(key)
	}
	switch {
	case !r.Backward:
		o.sought = r.From
		o.keys.AscendFunc(btreemap.GE[uint64](soughtRef), btreemap.Max[uint64](), visit)
	case len(r.To) > 0:
		o.sought = r.To
		o.keys.DescendFunc(btreemap.LT[uint64](soughtRef), btreemap.Min[uint64](), visit)
	default:
		o.keys.DescendFunc(btreemap.Max[uint64](), btreemap.Min[uint64](), visit)
	}
	o.sought = nil
}

// first appends the leading records of r to items, until len(items) reaches the given maximum. The
// records all come from one moment between two batches.
func (t *Tail) first(items []Item, r Range, most int, limit uint64) []Item {
	s := &t.shards[r.Shard]
	s.order.mu.Lock()
	defer s.order.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.count == 0 {
		return items
	}
	t.sort(s)
	s.order.walk(r, func(key []byte) bool {
		if value, deleted, found := s.get(s.order.chunks, xxhash.Sum64(key), key, limit); found {
			items = append(items, Item{Key: key, Value: value, Deleted: deleted})
		}
		return len(items) < most
	})
	return items
}

// sort inserts all missing keys into s.order. Both s.order.mu and s.mu must be held. If many keys
// are missing, sort releases s.mu while it inserts them.
func (t *Tail) sort(s *shardTail) {
	o := &s.order
	if o.keys == nil {
		o.keys = btreemap.New[uint64, struct{}](orderDegree, o.compare)
		s.added = make([]uint64, 0, s.count)
		for _, e := range s.slots {
			if e.ref != 0 {
				s.added = append(s.added, e.ref)
			}
		}
	}
	for o.chunks = *t.chunks.Load(); len(s.added) > maxLockedInserts; o.chunks = *t.chunks.Load() {
		refs := s.added
		s.added = []uint64{}
		s.mu.Unlock()
		// If the keys are inserted in the order in which they were written, the records are read
		// sequentially, and runs of ascending keys go into the same nodes.
		slices.Sort(refs)
		o.insert(refs)
		s.mu.Lock()
	}
	o.insert(s.added)
	s.added = s.added[:0]
}
