package states

import (
	"bytes"
	"slices"
	"sort"
)

// A tail's hash tables are unordered, because writes and point reads need no order. The first scan
// of a shard builds a list of the shard's slots, sorted by key. From then on, the writer appends
// each new key to that list, and the next scan merges the new keys in. The cost of a scan
// therefore depends on the records that the scan returns and on the number of new keys, not on the
// size of the shard.

// The method first appends a shard's records in the key range [from, to) to items, in key order.
// The method stops when len(items) reaches the given maximum.
func (t *Tail) first(items []Item, shard uint32, from, to []byte, most int) []Item {
	s := &t.shards[shard]
	s.mu.Lock()
	defer s.mu.Unlock()
	chunks := *t.chunks.Load()
	s.sort(chunks)
	for _, i := range s.order[s.search(chunks, len(s.order), from):] {
		one := itemAt(chunks, s.slots[i].ref)
		if len(items) == most || len(to) > 0 && bytes.Compare(one.Key, to) >= 0 {
			break
		}
		items = append(items, one)
	}
	return items
}

// search returns how many of the first n keys in s.order are less than key. s.mu must be held.
func (s *shardTail) search(chunks [][]byte, n int, key []byte) int {
	return sort.Search(n, func(i int) bool { return bytes.Compare(keyAt(chunks, s.slots[s.order[i]].ref), key) >= 0 })
}

// sort merges all unsorted keys into s.order. s.mu must be held.
func (s *shardTail) sort(chunks [][]byte) {
	if s.sorted == s.count {
		return
	}
	if s.order == nil {
		s.order = make([]uint32, 0, s.count)
		for i, e := range s.slots {
			if e.ref != 0 {
				s.order = append(s.order, uint32(i))
			}
		}
	}
	type keyed struct {
		key  []byte
		slot uint32
	}
	added := make([]keyed, s.count-s.sorted)
	for n, i := range s.order[s.sorted:] {
		added[n] = keyed{keyAt(chunks, s.slots[i].ref), i}
	}
	slices.SortFunc(added, func(a, b keyed) int { return bytes.Compare(a.key, b.key) })
	// Merge from the highest key down, so that no key moves twice.
	end := s.sorted
	for below, k := range slices.Backward(added) {
		at := s.search(chunks, end, k.key)
		copy(s.order[at+below+1:], s.order[at:end])
		s.order[at+below], end = k.slot, at
	}
	s.sorted = s.count
}
