package txn

import (
	"container/heap"
	"maps"
	"math"
	"slices"
	"sync/atomic"
)

// maxAsks is the number of open requests for one grain at which a home admits no further try. More than one is
// needed because a refusal leaves the grain free, but its reply waits for a commit.
const maxAsks = 8

// An ID names a line.
type ID struct {
	Kind, Key string
	// Admission is set for the line of a home, and unset for the line in the grain's own shard.
	Admission bool
}

// AtHome returns the line in which a home's transactions wait before they ask for the grain.
func (id ID) AtHome() ID { return ID{Kind: id.Kind, Key: id.Key, Admission: true} }

// Before is the order in which a try must wait for grains. All nodes agree on it.
func (id ID) Before(other ID) bool {
	return id.Key < other.Key || (id.Key == other.Key && id.Kind < other.Kind)
}

// A LockQueues has the lines of one shard, whose items are of type T. The zero value is empty. Its methods must be
// called in a turn, unless they say otherwise. The caller bounds the number of items.
type LockQueues[T any] struct {
	// Invariant: no line is empty, and n is the number of lines.
	lines map[ID]*line[T]
	n     atomic.Int32
	// joined counts the calls of Join.
	joined uint64
	// asks counts the open requests for grains. Invariant: each count is positive.
	asks map[ID]int
}

type entry[T any] struct {
	item   T
	age    Age
	joined uint64
}

// line is a heap.
type line[T any] struct {
	entries []entry[T]
	// youngest is when the youngest transaction that has joined began. The grain is owed to the transactions
	// that began until owedUntil.
	youngest, owedUntil int64
}

func (l *line[T]) Len() int      { return len(l.entries) }
func (l *line[T]) Swap(i, j int) { l.entries[i], l.entries[j] = l.entries[j], l.entries[i] }

func (l *line[T]) Less(i, j int) bool {
	a, b := &l.entries[i], &l.entries[j]
	return a.age.Older(b.age) || (a.age == b.age && a.joined < b.joined)
}

func (l *line[T]) Push(x any) {
	e, _ := x.(entry[T])
	l.entries = append(l.entries, e)
}

func (l *line[T]) Pop() any {
	last := len(l.entries) - 1
	l.entries = slices.Delete(l.entries, last, last+1)
	return nil // the caller has read the entry
}

// Any reports whether there is a line. Any goroutine may call it.
func (s *LockQueues[T]) Any() bool { return s.n.Load() > 0 }

// Has reports whether an item waits in a line.
func (s *LockQueues[T]) Has(id ID) bool { return s.lines[id] != nil }

// IDs returns the names of all lines.
func (s *LockQueues[T]) IDs() []ID { return slices.Collect(maps.Keys(s.lines)) }

// Join adds an item to a line.
func (s *LockQueues[T]) Join(id ID, item T, age Age) {
	l := s.lines[id]
	if l == nil {
		if s.lines == nil {
			s.lines = make(map[ID]*line[T])
		}
		l = &line[T]{owedUntil: math.MinInt64}
		s.lines[id] = l
		s.n.Add(1)
	}
	s.joined++
	l.youngest = max(l.youngest, age.began)
	heap.Push(l, entry[T]{item: item, age: age, joined: s.joined})
}

// Pop removes and returns the first item of a line, which must exist.
func (s *LockQueues[T]) Pop(id ID) T {
	l := s.lines[id]
	first := l.entries[0].item
	heap.Pop(l)
	s.tidy(id, l)
	return first
}

// Remove removes and returns the items of a line that match.
func (s *LockQueues[T]) Remove(id ID, match func(T) bool) (items []T) {
	l := s.lines[id]
	if l == nil {
		return nil
	}
	l.entries = slices.DeleteFunc(l.entries, func(e entry[T]) bool {
		matches := match(e.item)
		if matches {
			items = append(items, e.item)
		}
		return matches
	})
	if len(items) > 0 {
		heap.Init(l)
		s.tidy(id, l)
	}
	return items
}

func (s *LockQueues[T]) tidy(id ID, l *line[T]) {
	if len(l.entries) == 0 {
		delete(s.lines, id)
		s.n.Add(-1)
	}
}

// Clear removes all lines. The open requests remain.
func (s *LockQueues[T]) Clear() {
	s.lines = nil
	s.n.Store(0)
}

// Owe notes that a slow handler has made a line wait.
func (s *LockQueues[T]) Owe(id ID) {
	if l := s.lines[id]; l != nil {
		l.owedUntil = l.youngest
	}
}

// Owed reports whether the first item of a line precedes the other writes to its grain.
func (s *LockQueues[T]) Owed(id ID) bool {
	l := s.lines[id]
	return l != nil && l.entries[0].age.began <= l.owedUntil
}

// Admits reports whether a home may begin a try that asks for a grain.
func (s *LockQueues[T]) Admits(id ID) bool { return s.asks[id] < maxAsks }

// Asked notes a request for a grain.
func (s *LockQueues[T]) Asked(id ID) {
	if s.asks == nil {
		s.asks = make(map[ID]int)
	}
	s.asks[id]++
}

// Answered notes that a request for a grain has ended.
func (s *LockQueues[T]) Answered(id ID) {
	if s.asks[id] > 1 {
		s.asks[id]--
	} else {
		delete(s.asks, id)
	}
}
