package collection

import (
	"bytes"
	"slices"
	"sort"
	"unsafe"
)

const (
	// A page is full if it has pageEntries entries or pageBytes bytes of keys and values.
	pageEntries = 128
	pageBytes   = 16 << 10
)

// page holds all entries of a collection with lo <= key < hi. It has no pointers per entry, so
// the garbage collector does not have to visit the entries.
//
// The bytes in lo, hi and data are never overwritten. Slices of them therefore stay valid after
// the grain's mutex has been released.
type page struct {
	lo, hi []byte
	data   []byte // keys and values, including replaced ones
	slots  []slot // in key order
	live   int    // the bytes of data that slots refer to

	run *run
	// commit is the number of the commit that writes the page's latest change. The number is 0 if
	// the page has not changed since it was read.
	commit uint64
	// charged is the size that the cache has counted, and is 0 if the page is not in the cache.
	charged int
	touched bool // the page has been used since the clock hand last passed it

	prev, next *page // protected by Cache.mu
}

// A slot locates an entry in page.data. The value follows the key.
type slot struct{ start, keyLen, valueLen uint32 }

func (s slot) size() int { return int(s.keyLen + s.valueLen) }

func (p *page) key(i int) []byte {
	s := p.slots[i]
	return p.data[s.start:][:s.keyLen:s.keyLen]
}

func (p *page) value(i int) []byte {
	s := p.slots[i]
	return p.data[s.start+s.keyLen:][:s.valueLen:s.valueLen]
}

// size returns the memory that the page occupies, in bytes.
func (p *page) size() int {
	const fixed = int(unsafe.Sizeof(page{}) + 2*(unsafe.Sizeof(p.lo)+unsafe.Sizeof(p))) // the nodes of run.pages may be half empty
	return fixed + len(p.lo) + cap(p.data) + cap(p.slots)*int(unsafe.Sizeof(slot{}))
}

func (p *page) full() bool { return len(p.slots) >= pageEntries || p.live >= pageBytes }

// newSingle returns an empty page whose range is one key.
func newSingle(key []byte) *page {
	hi := successor(key)
	return &page{lo: hi[:len(key):len(key)], hi: hi}
}

// single reports whether the page's range is one key.
func (p *page) single() bool {
	rest, ok := bytes.CutPrefix(p.hi, p.lo)
	return ok && string(rest) == "\x00"
}

// covers reports whether key is in the page's range. If the argument "below" is true, it checks the
// position just below key instead.
func (p *page) covers(key []byte, below bool) bool {
	lo, hi := bytes.Compare(p.lo, key), bytes.Compare(key, p.hi)
	if below {
		return lo < 0 && hi <= 0
	}
	return lo <= 0 && hi < 0
}

// search returns the index of the first entry at or above key, and whether that entry has the key.
func (p *page) search(key []byte) (i int, found bool) {
	n := len(p.slots)
	if n == 0 || bytes.Compare(p.key(n-1), key) < 0 { // the common case in a feed
		return n, false
	}
	i = sort.Search(n, func(i int) bool { return bytes.Compare(p.key(i), key) >= 0 })
	return i, bytes.Equal(p.key(i), key)
}

// insert adds an entry at the index i.
func (p *page) insert(i int, key, value []byte) {
	size := len(key) + len(value)
	if len(p.data)+size > cap(p.data) {
		p.compact(size + min(p.live/2, pageBytes))
	}
	p.slots = slices.Insert(p.slots, i, slot{uint32(len(p.data)), uint32(len(key)), uint32(len(value))})
	p.data = append(append(p.data, key...), value...)
	p.live += size
}

// remove removes the entry at the index i.
func (p *page) remove(i int) {
	p.live -= p.slots[i].size()
	p.slots = slices.Delete(p.slots, i, i+1)
}

// compact moves the entries to a new buffer that has the given number of spare bytes.
func (p *page) compact(spare int) {
	data := slices.Grow([]byte(nil), p.live+spare)
	for i, s := range p.slots {
		p.slots[i].start = uint32(len(data))
		data = append(data, p.data[s.start:][:s.size()]...)
	}
	p.data = data
}

// copyOf returns a new page with the entries whose indexes are in [i, j). The new page's key range
// is not set.
func (p *page) copyOf(i, j int) *page {
	part := &page{data: p.data, slots: slices.Clone(p.slots[i:j]), commit: p.commit}
	for _, s := range part.slots {
		part.live += s.size()
	}
	part.compact(0)
	return part
}

// split moves the upper half of the entries to a new page.
func (p *page) split() *page {
	half := len(p.slots) / 2
	upper := p.copyOf(half, len(p.slots))
	upper.lo, upper.hi = bytes.Clone(upper.key(0)), p.hi
	p.slots = p.slots[:half]
	p.live = p.live - upper.live
	p.hi = upper.lo
	p.compact(0)
	return upper
}

// cut divides an oversized page into pages of at most pageEntries entries. Each page may exceed
// pageBytes by one entry.
func (p *page) cut() (pages []*page) {
	lo := p.lo
	for i := 0; i < len(p.slots) || pages == nil; {
		j, size := i, 0
		for ; j < len(p.slots) && j-i < pageEntries && size < pageBytes; j++ {
			size += p.slots[j].size()
		}
		part := p.copyOf(i, j)
		part.lo, part.hi = lo, p.hi
		if j < len(p.slots) {
			part.hi = bytes.Clone(p.key(j))
		}
		pages, lo, i = append(pages, part), part.hi, j
	}
	return pages
}

// successor returns the lowest key that is greater than key.
func successor(key []byte) []byte { return append(slices.Clip(key), 0) }
