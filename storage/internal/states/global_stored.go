package states

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
	"sort"

	"github.com/RaduBerinde/btreemap"
	"github.com/cockroachdb/pebble/v2"
)

// The part of a global index that is in Pebble is read in runs, which the keyCache keeps until the next checkpoint. A run is a keyList
// whose bounds are keys of records. Each element is such a key, followed by its shard.

// While the cache has room, a run has at least minRun entries, even if it then exceeds the range that is being read. Small reads would
// otherwise splinter the index.
const minRun, maxRun = 64, 1024

// smallRun is the size up to which it is cheaper to load a whole run than to search it in memory.
const smallRun = 4 << 10

// storedEntries iterates over the entries that Pebble has in one range of a global index after another.
type storedEntries struct {
	d     *DB // a snapshot
	cache *keyCache
	index indexBuild
	it    *pebble.Iterator // is opened when the cache first lacks a run

	// rest is the part of the range that follows run, and wanted is the number of entries to fetch of it.
	rest   Range
	wanted int
	// The elements of run from the index next up to end remain. step is 1 or -1.
	run             *keyList
	next, end, step int

	current entry
	// err is the failure that has ended the iteration.
	err error
	// fetched is a buffer, in the order of the read.
	fetched keyList
}

// open prepares r for an index. It keeps the memory of r.fetched.
func (r *storedEntries) open(d *DB, cache *keyCache, index indexBuild) {
	*r = storedEntries{d: d, cache: cache, index: index, fetched: r.fetched}
}

// close releases everything but the memory of r.fetched.
func (r *storedEntries) close() (err error) {
	if r.it != nil {
		err = r.it.Close()
	}
	r.open(nil, nil, indexBuild{})
	return err
}

// begin starts to read a range, of which the caller probably needs the given number of entries.
func (r *storedEntries) begin(keys Range, wanted int) {
	r.rest, r.wanted = keys, wanted
	r.next = r.end
}

// take returns the next entry, or nil at the end or after a failure. It is valid until the next call.
func (r *storedEntries) take() *entry {
	for r.next == r.end {
		if r.err != nil || bytes.Compare(r.rest.From, r.rest.To) >= 0 {
			return nil
		}
		r.err = r.enterRun()
	}
	r.current.key, r.current.shard = r.run.entry(r.next)
	r.next += r.step
	return &r.current
}

// enterRun continues with the run in which r.rest begins.
func (r *storedEntries) enterRun() (err error) {
	run := r.run // the ranges of a set often share one
	if run == nil || !run.hasStart(&r.rest) {
		if run, err = r.findRun(); err != nil {
			return err
		}
		if len(run.text) <= smallRun { // each step of a search would miss the processor's cache
			prefetchBytes(run.text)
		}
	}
	low, high := 0, len(run.ends)
	if bytes.Compare(r.rest.From, run.from) > 0 {
		low = run.searchEntries(r.rest.From)
	}
	if bytes.Compare(r.rest.To, run.to) < 0 {
		high = run.searchEntries(r.rest.To)
	}
	r.run = run
	if r.rest.Backward {
		r.next, r.end = high-1, low-1
		r.step, r.rest.To = -1, run.from
	} else {
		r.next, r.end = low, high
		r.step, r.rest.From = 1, run.to
	}
	return nil
}

// findRun returns the run in which r.rest begins, from the cache or else from Pebble.
func (r *storedEntries) findRun() (*keyList, error) {
	run, hasRoom := r.cache.nextRun(r.index, &r.rest)
	if run != nil && run.hasStart(&r.rest) {
		return run, nil
	}
	keys, most := r.rest, min(r.wanted, maxRun)
	r.wanted = 2 * most
	if hasRoom {
		most = max(most, minRun)
		keys.widenTo(r.index.Prefix)
	}
	if run != nil {
		keys.endBefore(run)
	}
	run, err := r.fetch(keys, most)
	if err == nil {
		r.cache.addRun(r.index, run)
	}
	return run, err
}

// fetch reads a run that begins with a range, and ends after the given number of entries unless the range ends first.
func (r *storedEntries) fetch(keys Range, most int) (_ *keyList, err error) {
	if r.it == nil {
		if r.it, err = r.d.newIter(nil); err != nil {
			return nil, err
		}
	}
	start, advance := r.it.First, r.it.Next
	if keys.Backward {
		start, advance = r.it.Last, r.it.Prev
	}
	lower, upper := appendGlobalBound(nil, keys.From), appendGlobalBound(nil, keys.To)
	r.it.SetBounds(lower, upper)
	before := entriesPassed(r.it)
	l := &r.fetched
	l.text, l.ends = l.text[:0], l.ends[:0]
	for valid := start(); valid; valid = advance() {
		text, shard := parseGlobalKey(l.text, r.it.Key())
		if len(l.ends) >= most {
			last, _ := l.entry(len(l.ends) - 1)
			if key := text[len(l.text):]; !bytes.Equal(key, last) { // a run has all shards of a key
				keys.endBetween(last, key)
				break
			}
		}
		l.text = binary.BigEndian.AppendUint16(text, uint16(shard))
		l.ends = append(l.ends, uint32(len(l.text)))
	}
	if err := r.it.Error(); err != nil {
		return nil, err
	}
	if r.d.gaps.note(scanCost{entries: entriesPassed(r.it) - before, stored: int64(len(l.ends))}, nil) {
		r.d.gaps.addPassed(lower, upper, keys.Backward, r.it)
	}
	return newRunOf(keys, l), nil
}

// widenTo moves the far end of a range, so that it includes all further keys with a prefix.
func (r *Range) widenTo(prefix []byte) {
	if r.Backward {
		r.From = slices.MinFunc([][]byte{r.From, prefix}, bytes.Compare)
	} else {
		r.To = slices.MaxFunc([][]byte{r.To, prefixEnd(prefix)}, bytes.Compare)
	}
}

// endBefore shortens a range if it reaches a run that lies in its direction.
func (r *Range) endBefore(run *keyList) {
	if r.Backward {
		r.From = slices.MaxFunc([][]byte{r.From, run.to}, bytes.Compare)
	} else {
		r.To = slices.MinFunc([][]byte{r.To, run.from}, bytes.Compare)
	}
}

// endBetween shortens a range, so that it has a key, but not the following one in its direction.
func (r *Range) endBetween(last, following []byte) {
	if r.Backward {
		r.From = last
	} else {
		r.To = following
	}
}

// newRunOf returns a run with its own memory. The elements are in the direction of the range.
func newRunOf(keys Range, elements *keyList) *keyList {
	n := len(elements.ends)
	run := &keyList{from: bytes.Clone(keys.From), to: bytes.Clone(keys.To), text: make([]byte, 0, len(elements.text)), ends: make([]uint32, n)}
	for i := range n {
		source := i
		if keys.Backward {
			source = n - 1 - i
		}
		run.text = append(run.text, elements.key(source)...)
		run.ends[i] = uint32(len(run.text))
	}
	return run
}

// entry returns an element of a run.
func (l *keyList) entry(i int) (key []byte, shard uint32) {
	element := l.key(i)
	n := len(element) - shardBytes
	return element[:n:n], uint32(binary.BigEndian.Uint16(element[n:]))
}

// hasStart reports whether a range that is not empty begins in a run.
func (l *keyList) hasStart(r *Range) bool {
	if r.Backward {
		return bytes.Compare(l.from, r.To) < 0 && bytes.Compare(r.To, l.to) <= 0
	}
	return bytes.Compare(l.from, r.From) <= 0 && bytes.Compare(r.From, l.to) < 0
}

// searchEntries returns the index of a run's first element whose key is not below the given one.
func (l *keyList) searchEntries(key []byte) int {
	return sort.Search(len(l.ends), func(i int) bool {
		other, _ := l.entry(i)
		return bytes.Compare(other, key) >= 0
	})
}

// indexBuild identifies the entries of a global index. An index that has been built again may have other entries, and is then in
// another value of globalIndexes.complete.
type indexBuild struct {
	*globalIndex

	in *completeIndexes
}

// runTree has the runs of one index, which are disjoint.
type runTree = btreemap.BTreeMap[runStart, *keyList]

// runStart is the lower bound of a run. Its head decides most comparisons without a visit to the key.
type runStart struct {
	head uint64
	key  []byte
}

func (b indexBuild) startAt(key []byte) runStart { return runStart{headOf(key, b.Prefix), key} }

func (a runStart) compare(b runStart) int {
	if a.head != b.head {
		return cmp.Compare(a.head, b.head)
	}
	return bytes.Compare(a.key, b.key)
}

// nextRun returns the run in which a range begins, or else the next one in the range's direction, or nil. It also reports whether the
// cache has room for long runs.
func (c *keyCache) nextRun(of indexBuild, r *Range) (run *keyList, hasRoom bool) {
	if c == nil {
		return nil, false
	}
	c.mu.RLock()
	defer c.mu.RUnlock()
	hasRoom = c.size < c.limit-c.maxList()
	runs := c.runs[of]
	if runs == nil {
		return nil, hasRoom
	}
	take := func(_ runStart, l *keyList) bool {
		run = l
		return false
	}
	if r.Backward {
		runs.DescendFunc(btreemap.LT(of.startAt(r.To)), btreemap.Min[runStart](), take)
		return run, hasRoom
	}
	runs.DescendFunc(btreemap.LE(of.startAt(r.From)), btreemap.Min[runStart](), take)
	if run == nil || !run.hasStart(r) {
		run = nil
		runs.AscendFunc(btreemap.GT(of.startAt(r.From)), btreemap.Max[runStart](), take)
	}
	return run, hasRoom
}

// addRun keeps a run, unless there is no room, or a concurrent read has added a part of it.
func (c *keyCache) addRun(of indexBuild, run *keyList) {
	if run.size() > c.maxList() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.makeRoom(run) {
		return
	}
	if c.runs == nil {
		c.runs = make(map[indexBuild]*runTree)
	}
	if c.runs[of] == nil {
		c.runs[of] = btreemap.New[runStart, *keyList](orderDegree, runStart.compare)
	}
	overlaps := false
	c.runs[of].DescendFunc(btreemap.LT(of.startAt(run.to)), btreemap.Min[runStart](), func(_ runStart, previous *keyList) bool {
		overlaps = bytes.Compare(previous.to, run.from) > 0
		return false
	})
	if !overlaps {
		c.runs[of].ReplaceOrInsert(of.startAt(run.from), run)
		c.size += run.size()
	}
}
