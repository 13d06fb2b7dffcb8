package timers

import (
	"container/heap"
	"iter"
	"sync/atomic"
)

// Deadline is the place of a value in a [Deadlines]. The zero Deadline is in no set. An Deadline must not be copied or
// overwritten while it is in one.
type Deadline[T any] struct {
	value T
	at    int64
	slot  int // one more than the index in the heap, or 0
}

// Deadlines holds values by their times, which are not 0. The zero Deadlines is empty. Only [Deadlines.Next] and [Deadlines.Passed]
// may be called concurrently with other methods.
type Deadlines[T any] struct {
	entries byTime[T]
	next    atomic.Int64
}

// Add adds a value under an entry that is in no set.
func (s *Deadlines[T]) Add(e *Deadline[T], value T, at int64) {
	e.value, e.at = value, at
	heap.Push(&s.entries, e)
	s.publish()
}

// Remove removes an entry of the set. It does nothing if the entry is in no set.
func (s *Deadlines[T]) Remove(e *Deadline[T]) {
	if e.slot != 0 {
		heap.Remove(&s.entries, e.slot-1)
		s.publish()
	}
}

// Due removes and yields the values whose time is not after now, earliest first. The set may change meanwhile.
func (s *Deadlines[T]) Due(now int64) iter.Seq[T] {
	return func(yield func(T) bool) {
		for s.Passed(now) {
			first := s.entries[0]
			s.Remove(first)
			if !yield(first.value) {
				return
			}
		}
	}
}

// Next returns the earliest time, or 0 if the set is empty.
func (s *Deadlines[T]) Next() int64 { return s.next.Load() }

// Passed reports whether a value is due.
func (s *Deadlines[T]) Passed(now int64) bool {
	next := s.Next()
	return next != 0 && next <= now
}

func (s *Deadlines[T]) publish() {
	var next int64
	if len(s.entries) > 0 {
		next = s.entries[0].at
	}
	s.next.Store(next)
}

// byTime implements heap.Interface.
type byTime[T any] []*Deadline[T]

func (h *byTime[T]) Len() int { return len(*h) }

func (h *byTime[T]) Less(i, j int) bool { return (*h)[i].at < (*h)[j].at }

func (h *byTime[T]) Swap(i, j int) {
	entries := *h
	entries[i], entries[j] = entries[j], entries[i]
	entries[i].slot = i + 1
	entries[j].slot = j + 1
}

func (h *byTime[T]) Push(x any) {
	e, _ := x.(*Deadline[T])
	*h = append(*h, e)
	e.slot = len(*h)
}

func (h *byTime[T]) Pop() any {
	last := len(*h) - 1
	e := (*h)[last]
	e.slot = 0
	(*h)[last] = nil
	*h = (*h)[:last]
	return e
}
