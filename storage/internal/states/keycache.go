package states

import (
	"bytes"
	"slices"
	"sort"
	"sync"

	"github.com/RaduBerinde/btreemap"
	"github.com/cockroachdb/pebble/v2"
)

// keyCache has the Pebble keys of the ranges that key scans and merges have read. Pebble takes several times as long to produce a key.
//
// Only a checkpoint changes the records in Pebble. A cache serves the readers that begin between two checkpoints, so it is
// never out of date, and it can use the memory that a frozen tail needs at other times. A nil cache keeps nothing.
type keyCache struct {
	limit int // of size

	mu sync.RWMutex
	// lists is ordered by the start of each range. Invariant: no range contains another, so their ends ascend too.
	lists *btreemap.BTreeMap[[]byte, *keyList]
	// runs has the runs of global indexes; see global_stored.go.
	runs map[indexBuild]*runTree
	size int // of the lists and the runs
	// refused adds up the sizes of the lists for which there was no room.
	refused int
	// gathered has the results of DB.gatherStored. They are few and small, so they do not count toward size.
	gathered map[string][][]byte
}

const (
	// listsPerCache is the number of the largest lists that fill a cache.
	listsPerCache = 8
	// A full cache is emptied once it has refused renewAfter times its limit. If it evicted lists at once, then
	// repeated scans of more keys than it holds would never find any.
	renewAfter = 16
)

func newKeyCache(o *Options) *keyCache {
	return &keyCache{limit: int(o.ReadCacheBytes), lists: btreemap.New[[]byte, *keyList](orderDegree, bytes.Compare)}
}

// find returns a list whose range contains the given one, or nil.
func (c *keyCache) find(from, to []byte) *keyList {
	if c == nil {
		return nil
	}
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.covering(from, to)
}

// covering is like find, but c.mu must be held.
func (c *keyCache) covering(from, to []byte) (found *keyList) {
	c.lists.DescendFunc(btreemap.LE(from), btreemap.Min[[]byte](), func(_ []byte, l *keyList) bool {
		if bytes.Compare(to, l.to) <= 0 {
			found = l
		}
		return false
	})
	return found
}

// maxList returns the size of the largest list that the cache keeps.
func (c *keyCache) maxList() int {
	if c == nil {
		return 0
	}
	return c.limit / listsPerCache
}

// add keeps a copy of a list, if there is room for it.
func (c *keyCache) add(l *keyList) {
	if l.size() > c.maxList() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.covering(l.from, l.to) != nil { // a concurrent scan has added it
		return
	}
	if !c.makeRoom(l) {
		return
	}
	c.removeWithin(l.from, l.to)
	own := &keyList{from: bytes.Clone(l.from), to: bytes.Clone(l.to), text: slices.Concat(l.text), ends: slices.Concat(l.ends)}
	c.lists.ReplaceOrInsert(own.from, own)
	c.size += own.size()
}

// makeRoom reports whether a list may be added. c.mu must be held.
func (c *keyCache) makeRoom(l *keyList) bool {
	if c.size+l.size() > c.limit {
		c.refused += l.size()
		if c.refused < renewAfter*c.limit {
			return false
		}
		c.lists.Clear(false)
		c.runs = nil
		c.size, c.refused = 0, 0
	}
	return true
}

// removeWithin removes the lists that lie within a range. c.mu must be held.
func (c *keyCache) removeWithin(from, to []byte) {
	var within []*keyList
	for _, l := range c.lists.Ascend(btreemap.GE(from), btreemap.Max[[]byte]()) {
		if bytes.Compare(l.to, to) > 0 {
			break
		}
		within = append(within, l)
	}
	for _, l := range within {
		c.lists.Delete(l.from)
		c.size -= l.size()
	}
}

// keyList has the Pebble keys with from <= key < to, in order. A list in a cache never changes.
type keyList struct {
	from, to []byte
	text     []byte
	ends     []uint32 // of each key in text
}

func (l *keyList) size() int {
	const overhead = 160 // the struct, and its place in the tree
	return overhead + len(l.from) + len(l.to) + len(l.text) + 4*len(l.ends)
}

func (l *keyList) key(i int) []byte {
	start := uint32(0)
	if i > 0 {
		start = l.ends[i-1]
	}
	return l.text[start:l.ends[i]:l.ends[i]]
}

// search returns the index of the first key that is not below the given one. It must lie between low and high.
func (l *keyList) search(key []byte, low, high int) int {
	return low + sort.Search(high-low, func(i int) bool { return bytes.Compare(l.key(low+i), key) >= 0 })
}

// listIterator is an iterator over the keys of a cached list from first up to end. It has no values.
type listIterator struct {
	cache          *keyCache
	list           *keyList
	first, end, at int
}

// open sets the iterator's bounds, and reports whether the cache has those keys.
func (it *listIterator) open(from, to []byte) bool {
	l := it.list
	if l == nil || bytes.Compare(from, l.from) < 0 || bytes.Compare(to, l.to) > 0 {
		l = it.cache.find(from, to)
	}
	if l == nil {
		return false
	}
	it.list = l
	it.first = l.search(from, 0, len(l.ends))
	low, high := it.first, it.first // most ranges are short, so the search for the end begins nearby
	for step := 1; high < len(l.ends) && bytes.Compare(l.key(high), to) < 0; step *= 4 {
		low = high + 1
		high = min(high+step, len(l.ends))
	}
	it.end = l.search(to, low, high)
	return true
}

func (it *listIterator) moveTo(i int) bool {
	it.at = i
	return it.Valid()
}

func (it *listIterator) First() bool              { return it.moveTo(it.first) }
func (it *listIterator) Last() bool               { return it.moveTo(it.end - 1) }
func (it *listIterator) Next() bool               { return it.moveTo(it.at + 1) }
func (it *listIterator) Prev() bool               { return it.moveTo(it.at - 1) }
func (it *listIterator) Valid() bool              { return it.first <= it.at && it.at < it.end }
func (it *listIterator) Key() []byte              { return it.list.key(it.at) }
func (*listIterator) Value() []byte               { return nil }
func (*listIterator) Error() error                { return nil }
func (*listIterator) Stats() pebble.IteratorStats { return pebble.IteratorStats{} }

// keyRecorder is an iterator that adds each key to a list as it moves past that key, until the list exceeds a size.
type keyRecorder struct {
	*pebble.Iterator

	list keyList
	most int
}

// reset begins an empty list for a range, and sets the iterator's bounds.
func (r *keyRecorder) reset(from, to []byte) {
	r.list = keyList{from: from, to: to, text: r.list.text[:0], ends: r.list.ends[:0]}
	r.SetBounds(from, to) // copies the bounds
}

func (r *keyRecorder) Next() bool {
	if l := &r.list; l.size() <= r.most {
		l.text = append(l.text, r.Key()...)
		l.ends = append(l.ends, uint32(len(l.text)))
	}
	return r.Iterator.Next()
}
