package entries

import (
	"bytes"
	"slices"
	"sort"

	"github.com/quern-io/quern/internal/kind"
)

// A miss reads between minAhead and maxAhead entries on each side of its key. The first miss reads
// firstAhead entries on each side.
const (
	minAhead   = 8
	firstAhead = 32
	maxAhead   = 256
)

// A run holds the cached pages of one generation of a collection. The grain's mutex guards it.
type run struct {
	grain  *Grain
	prefix []byte  // the prefix of the entries' keys in the store
	pages  []*page // in key order; their ranges do not overlap
	// ahead is the number of entries that the next miss reads. Each miss doubles the number
	// and each eviction halves it. A collection that fits into the cache is thus soon cached
	// completely, and a larger collection wastes few reads.
	ahead int
	// forgotten counts the changed pages that have left the cache; see install.
	forgotten uint64
}

// find returns the index of the page that covers key. If the argument "below" is true, it looks for
// the position just below key instead. If the position is in a gap, find returns false and the
// index of the page after the gap.
func (r *run) find(key []byte, below bool) (i int, covered bool) {
	n := len(r.pages)
	if n > 0 && r.pages[n-1].covers(key, below) { // the common case in a feed or a small table
		return n - 1, true
	}
	i = sort.Search(n, func(i int) bool {
		order := bytes.Compare(r.pages[i].hi, key)
		return order > 0 || (below && order == 0)
	})
	return i, i < n && r.pages[i].covers(key, below)
}

// gap returns the part of the range from lo to hi that lies in the gap before the page i.
func (r *run) gap(i int, lo, hi []byte) (gapLo, gapHi []byte) {
	if i > 0 && bytes.Compare(r.pages[i-1].hi, lo) > 0 {
		lo = r.pages[i-1].hi
	}
	if i < len(r.pages) && bytes.Compare(r.pages[i].lo, hi) < 0 {
		hi = r.pages[i].lo
	}
	return lo, hi
}

// insert adds pages at the index i.
func (r *run) insert(i int, pages ...*page) {
	r.pages = slices.Insert(r.pages, i, pages...)
	for _, p := range pages {
		p.run = r
		r.grain.shard.Cache.add(p)
	}
}

// drop removes the pages with the indexes from i up to j.
func (r *run) drop(i, j int) {
	for _, p := range r.pages[i:j] {
		if p.commit != 0 {
			r.forgotten++
		}
		r.grain.shard.Cache.remove(p)
	}
	r.pages = slices.Delete(r.pages, i, j)
}

// install caches adjacent pages that were read from the store, unless they may be stale. The
// argument "forgotten" is the value that r.forgotten had before the read. Any change since then is
// detected in one of two ways. If the changed page is still cached, it overlaps the new pages. If
// it has left the cache, r.forgotten has increased.
func (r *run) install(pages []*page, forgotten uint64) {
	lo, hi := pages[0].lo, pages[len(pages)-1].hi
	i, _ := r.find(lo, false)
	if r.forgotten == forgotten && (i == len(r.pages) || bytes.Compare(hi, r.pages[i].lo) <= 0) {
		r.insert(i, pages...)
	}
}

// evict drops a page if it is durable and has not been used recently. It reports whether the page
// is pinned, which means that it cannot be evicted yet even if the cache is full.
func (r *run) evict(p *page) (pinned bool) {
	g := r.grain
	if !g.mu.TryLock() { // a shard must not wait for another shard
		return true
	}
	defer g.mu.Unlock()
	switch {
	case p.charged == 0:
	case p.commit > g.shard.durable.Load() && !g.closed:
		return true
	case p.touched:
		p.touched = false
	default:
		i, _ := r.find(p.lo, false)
		r.drop(i, i+1)
		r.ahead = max(r.ahead/2, minAhead)
	}
	return false
}

// write applies one change to the pages. isLast reports whether the collection is known to have no
// higher key.
func (r *run) write(key []byte, c change, isLast bool) {
	shard := r.grain.shard
	at, covered := r.find(key, false)
	if !covered {
		p := &page{lo: bytes.Clone(key), hi: kind.KeyEnd}
		if !isLast {
			p.hi = successor(key)
		}
		r.insert(at, p)
	}
	p := r.pages[at]
	i, found := p.search(key)
	switch {
	case found:
		p.remove(i)
	case c.exists && i == len(p.slots) && p.full(): // start a new page, so that keys written in ascending order fill their pages
		next := &page{lo: bytes.Clone(key), hi: p.hi, data: make([]byte, 0, min(p.live, 2*pageBytes)), slots: make([]slot, 0, i)}
		p.hi = next.lo
		p, at, i = next, at+1, 0
		r.insert(at, next)
	}
	p.commit = shard.commit
	switch {
	case c.exists:
		p.insert(i, key, c.value)
		if len(p.slots) > pageEntries || (len(p.slots) > 1 && p.live > 2*pageBytes) {
			r.insert(at+1, p.split())
		}
	case len(p.slots) == 0 && r.dissolve(at):
		return
	case cap(p.data) > 4*p.live+pageBytes/16:
		p.compact(0)
	}
	shard.Cache.recharge(p)
}

// dissolve gives the range of the empty page i to an adjacent page, and reports whether an adjacent
// page exists. Without this step, a table that is used as a queue would accumulate empty pages, and
// every seek would have to skip them.
func (r *run) dissolve(i int) bool {
	empty := r.pages[i]
	var heir *page
	switch {
	case i > 0 && bytes.Equal(r.pages[i-1].hi, empty.lo):
		heir = r.pages[i-1]
		heir.hi = empty.hi
	case i+1 < len(r.pages) && bytes.Equal(r.pages[i+1].lo, empty.hi):
		heir = r.pages[i+1]
		heir.lo = empty.lo
	default:
		return false
	}
	heir.commit = empty.commit
	r.drop(i, i+1)
	return true
}
