package collection

import (
	"bytes"
	"iter"

	"github.com/RaduBerinde/btreemap"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
)

// A run holds the cached pages of one generation of a collection. The grain's mutex guards it.
type run struct {
	grain  *Grain
	prefix []byte                            // the prefix of the entries' keys in the store
	pages  *btreemap.BTreeMap[[]byte, *page] // by page.lo; their ranges do not overlap
	// forgotten is the highest page.commit among the evicted pages; see install.
	forgotten uint64
	misses    readAhead
}

// pageNodes holds the unused nodes of all runs, because a list for each run would be larger than a
// small collection.
var pageNodes = btreemap.NewFreeList[[]byte, *page](btreemap.DefaultFreeListSize)

func (g *Grain) newRun(generation uint64) *run {
	return &run{
		grain:  g,
		prefix: record.AppendEntryPrefix(nil, g.kind, g.key, generation),
		pages:  btreemap.NewWithFreeList(treeDegree, bytes.Compare, pageNodes),
		misses: readAhead{ahead: firstAhead},
	}
}

// find returns the page that covers key, or nil if key is in a gap. If the argument "below" is true,
// it looks for the position just below key instead.
func (r *run) find(key []byte, below bool) *page {
	if _, last, ok := r.pages.Max(); ok && last.covers(key, below) { // the common case in a feed or a small table
		return last
	}
	start := btreemap.LE(key)
	if below {
		start = btreemap.LT(key)
	}
	for _, p := range r.pages.Descend(start, btreemap.Min[[]byte]()) {
		if p.covers(key, below) {
			return p
		}
		break
	}
	return nil
}

// neighbors returns the pages before and after the gap at key. Either may be nil. On each side, it
// looks past up to skip durable pages of a single key, so that these do not cut a scan into pieces.
func (r *run) neighbors(key []byte, skip int) (before, after *page) {
	durable := r.grain.shard.durable.Load()
	first := func(pages iter.Seq2[[]byte, *page]) *page {
		passed := 0
		for _, p := range pages {
			if passed == skip || !p.single() || p.commit > durable {
				return p
			}
			passed++
		}
		return nil
	}
	before = first(r.pages.Descend(btreemap.LT(key), btreemap.Min[[]byte]()))
	after = first(r.pages.Ascend(btreemap.GE(key), btreemap.Max[[]byte]()))
	return before, after
}

func (r *run) insert(p *page) {
	p.run = r
	r.pages.ReplaceOrInsert(p.lo, p)
	r.grain.shard.Cache.add(p)
}

func (r *run) drop(p *page) {
	if r.misses.latest == p {
		r.misses.latest = nil
	}
	r.pages.Delete(p.lo)
	r.grain.shard.Cache.remove(p)
}

// dropBelow removes the pages that cover only keys below the given one. No fork may be reading.
func (r *run) dropBelow(key []byte) {
	for _, p, ok := r.pages.Min(); ok && bytes.Compare(p.hi, key) <= 0; _, p, ok = r.pages.Min() {
		r.drop(p)
	}
}

// install caches adjacent pages that were read from the store, unless they may be stale. They replace
// the pages of single keys in their range. The argument "durable" is the latest commit that had
// succeeded before the read. A later change is detected in one of two ways. If the changed page is
// still cached, it overlaps the new pages. If it has been evicted, r.forgotten shows its commit.
func (r *run) install(pages []*page, durable uint64) {
	if r.forgotten > durable {
		return
	}
	lo, hi := pages[0].lo, pages[len(pages)-1].hi
	var replaced []*page
	for _, p := range r.pages.Descend(btreemap.LT(hi), btreemap.Min[[]byte]()) {
		if bytes.Compare(p.hi, lo) <= 0 {
			break
		}
		if !p.single() || p.commit > durable {
			return
		}
		replaced = append(replaced, p)
	}
	for _, p := range replaced {
		r.forget(p)
	}
	for _, p := range pages {
		r.insert(p)
	}
}

// forget drops a durable page.
func (r *run) forget(p *page) {
	r.forgotten = max(r.forgotten, p.commit)
	r.drop(p)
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
		r.forget(p)
		r.misses.ahead = max(r.misses.ahead/2, minAhead)
	}
	return false
}

// write applies one change to the pages. isLast reports whether the collection is known to have no
// higher key.
func (r *run) write(key []byte, c change, isLast bool) {
	shard := r.grain.shard
	p := r.find(key, false)
	if p == nil {
		p = newSingle(key)
		if isLast {
			p.hi = kind.KeyEnd
		}
		r.insert(p)
	}
	i, found := p.search(key)
	switch {
	case found:
		p.remove(i)
	case c.exists && i == len(p.slots) && p.full(): // start a new page, so that keys written in ascending order fill their pages
		next := &page{lo: bytes.Clone(key), hi: p.hi, data: make([]byte, 0, min(p.live, 2*pageBytes)), slots: make([]slot, 0, i)}
		p.hi = next.lo
		p, i = next, 0
		r.insert(next)
	}
	p.commit = shard.commit
	switch {
	case c.exists:
		p.insert(i, key, c.value)
		if len(p.slots) > pageEntries || (len(p.slots) > 1 && p.live > 2*pageBytes) {
			r.insert(p.split())
		}
	case len(p.slots) == 0 && r.dissolve(p):
		return
	case cap(p.data) > 4*p.live+pageBytes/16:
		p.compact(0)
	}
	shard.Cache.recharge(p)
}

// dissolve gives the range of an empty page to an adjacent page, and reports whether an adjacent
// page exists. Without this step, a table that is used as a queue would accumulate empty pages, and
// every seek would have to skip them.
func (r *run) dissolve(empty *page) bool {
	heir := r.find(empty.lo, true)
	if heir != nil {
		r.drop(empty)
		heir.hi, heir.commit = empty.hi, empty.commit
		return true
	}
	_, heir, ok := r.pages.Delete(empty.hi)
	if ok {
		r.drop(empty)
		heir.lo, heir.commit = empty.lo, empty.commit
		r.pages.ReplaceOrInsert(heir.lo, heir)
	}
	return ok
}
