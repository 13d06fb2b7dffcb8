package query

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"sync"
)

// rankingBytes is the size of the positions at which a ranking settles for fewer of them.
const rankingBytes = 16 << 20

// ranking keeps the first of the positions that it gets in any order. It sorts only those that are asked for.
//
// Invariant: entries has every position up to end that has been added, and not been skipped or removed.
type ranking struct {
	backward bool
	most     int
	entries  []ranked
	text     []byte // the positions
	// unsorted is false while the entries are in order.
	unsorted bool
	// end has no position if there is no such bound.
	end sortKey
}

// sortKey is a position, and the size of its head; see merge.
type sortKey struct {
	position []byte
	head     int
}

// compare compares two positions in a query's order.
func (a sortKey) compare(b sortKey, backward bool) int {
	order := bytes.Compare(a.position[a.head:], b.position[b.head:])
	if order == 0 {
		order = bytes.Compare(a.position[:a.head], b.position[:b.head])
	}
	if backward {
		return -order
	}
	return order
}

// ranked locates a position in ranking.text. It has no pointers, so that it moves quickly.
type ranked struct{ start, end, head, shard uint32 }

var rankings = sync.Pool{New: func() any { return new(ranking) }}

func newRanking(most int, backward bool) *ranking {
	r, _ := rankings.Get().(*ranking)
	*r = ranking{backward: backward, most: most, entries: r.entries[:0], text: r.text[:0]}
	return r
}

// clear removes all positions, and the end.
func (r *ranking) clear() {
	r.entries, r.text = r.entries[:0], r.text[:0]
	r.end, r.unsorted = sortKey{}, false
}

// release makes the results of at invalid.
func (r *ranking) release() { rankings.Put(r) }

func (r *ranking) at(e ranked) sortKey { return sortKey{r.text[e.start:e.end], int(e.head)} }

func (r *ranking) beyondEnd(p sortKey) bool {
	return r.end.position != nil && p.compare(r.end, r.backward) > 0
}

// endAt excludes the positions after p.
func (r *ranking) endAt(p sortKey) {
	if !r.beyondEnd(p) {
		r.end = sortKey{bytes.Clone(p.position), p.head}
	}
}

func (r *ranking) add(shard uint32, p sortKey) {
	if n := len(r.entries); n > 0 && !r.unsorted {
		r.unsorted = p.compare(r.at(r.entries[n-1]), r.backward) < 0
	}
	r.store(shard, p)
	if len(r.text) >= rankingBytes {
		r.most = min(r.most, len(r.entries)/2)
	}
	if len(r.entries) < 2*r.most {
		return
	}
	r.trim()
	kept := *r
	kept.text = bytes.Clone(r.text)
	r.entries, r.text = r.entries[:0], r.text[:0]
	for _, e := range kept.entries {
		r.store(e.shard, kept.at(e))
	}
}

func (r *ranking) store(shard uint32, p sortKey) {
	start := len(r.text)
	r.text = append(r.text, p.position...)
	r.entries = append(r.entries, ranked{uint32(start), uint32(len(r.text)), uint32(p.head), shard})
}

// trim leaves at most r.most entries, none of which is beyond the end.
func (r *ranking) trim() {
	if n := len(r.entries); r.unsorted || (n > 0 && r.beyondEnd(r.at(r.entries[n-1]))) {
		r.entries = slices.DeleteFunc(r.entries, func(e ranked) bool { return r.beyondEnd(r.at(e)) })
	}
	if len(r.entries) > r.most {
		r.divide(r.most - 1)
		r.entries = r.entries[:r.most]
		r.endAt(r.at(r.entries[r.most-1]))
	}
}

// after returns the entries that follow the first n, in order.
func (r *ranking) after(n int) []ranked {
	if n > 0 && n < len(r.entries) {
		r.divide(n)
	}
	rest := r.entries[n:]
	if r.unsorted {
		slices.SortFunc(rest, func(a, b ranked) int { return r.at(a).compare(r.at(b), r.backward) })
	}
	return rest
}

// divide moves the entry of rank n to that index, and the earlier entries in front of it (Hoare's quickselect).
func (r *ranking) divide(n int) {
	if !r.unsorted {
		return
	}
	all := r.entries
	for low, high := 0, len(all)-1; low < high; {
		pivot := r.at(all[low+rand.IntN(high-low+1)])
		i, j := low, high
		for i <= j {
			for r.at(all[i]).compare(pivot, r.backward) < 0 {
				i++
			}
			for r.at(all[j]).compare(pivot, r.backward) > 0 {
				j--
			}
			if i <= j {
				all[i], all[j] = all[j], all[i]
				i++
				j--
			}
		}
		if j < n {
			low = i
		}
		if n < i {
			high = j
		}
	}
}
