package txn

import (
	"cmp"
	"container/heap"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// maxOpenRequests is the number of open requests for one grain at which a home throttles further attempts. More than one is
// needed because a refusal leaves the grain free, but its reply waits for a commit.
const maxOpenRequests = 8

// A QueueID names a lock queue.
type QueueID struct {
	Kind, Key string
	// Throttle is set for a throttle queue, which is at a home, and unset for the queue in the grain's own shard.
	Throttle bool
}

// ThrottleQueue returns the lock queue in which a home's transactions wait before they ask for the grain.
func (id QueueID) ThrottleQueue() QueueID { return QueueID{Kind: id.Kind, Key: id.Key, Throttle: true} }

// Before is the order in which an attempt must wait for grains. All nodes agree on it.
func (id QueueID) Before(other QueueID) bool {
	return id.Key < other.Key || (id.Key == other.Key && id.Kind < other.Kind)
}

// LockQueues has the lock queues of one shard, whose items are of type T. The zero value is empty. Its methods must be
// called in a turn, unless they say otherwise. The caller bounds the number of items.
type LockQueues[T any] struct {
	// Invariant: no lock queue is empty, and n is the number of lock queues.
	queues map[QueueID]*lockQueue[T]
	n      atomic.Int32
	// joined counts the calls of Join.
	joined uint64
	// requests counts the open requests for grains. Invariant: each count is positive.
	requests map[QueueID]int
}

type entry[T any] struct {
	item   T
	age    Age
	joined uint64
}

// lockQueue is a heap with the oldest transaction on top.
type lockQueue[T any] struct {
	entries []entry[T]
	// youngest is the latest start time of any transaction that has joined. The transactions that started no later
	// than priorityUntil have priority over other writes.
	youngest, priorityUntil int64
}

func (l *lockQueue[T]) Len() int      { return len(l.entries) }
func (l *lockQueue[T]) Swap(i, j int) { l.entries[i], l.entries[j] = l.entries[j], l.entries[i] }

func (l *lockQueue[T]) Less(i, j int) bool {
	a, b := &l.entries[i], &l.entries[j]
	return a.age.Older(b.age) || (a.age == b.age && a.joined < b.joined)
}

func (l *lockQueue[T]) Push(x any) {
	e, _ := x.(entry[T])
	l.entries = append(l.entries, e)
}

func (l *lockQueue[T]) Pop() any {
	last := len(l.entries) - 1
	l.entries = slices.Delete(l.entries, last, last+1)
	return nil // the caller has read the entry
}

// Any reports whether there is a lock queue. Any goroutine may call it.
func (s *LockQueues[T]) Any() bool { return s.n.Load() > 0 }

// Has reports whether an item waits in a lock queue.
func (s *LockQueues[T]) Has(id QueueID) bool { return s.queues[id] != nil }

// IDs returns the names of all lock queues.
func (s *LockQueues[T]) IDs() []QueueID { return slices.Collect(maps.Keys(s.queues)) }

// Join adds an item to a lock queue.
func (s *LockQueues[T]) Join(id QueueID, item T, age Age) {
	l := s.queues[id]
	if l == nil {
		if s.queues == nil {
			s.queues = make(map[QueueID]*lockQueue[T])
		}
		l = &lockQueue[T]{priorityUntil: math.MinInt64}
		s.queues[id] = l
		s.n.Add(1)
	}
	s.joined++
	l.youngest = max(l.youngest, age.began)
	heap.Push(l, entry[T]{item: item, age: age, joined: s.joined})
}

// Pop removes and returns the first item of a lock queue, which must exist.
func (s *LockQueues[T]) Pop(id QueueID) T {
	l := s.queues[id]
	first := l.entries[0].item
	heap.Pop(l)
	s.deleteIfEmpty(id, l)
	return first
}

// Remove removes and returns the items of a lock queue that match.
func (s *LockQueues[T]) Remove(id QueueID, match func(T) bool) (items []T) {
	l := s.queues[id]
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
		s.deleteIfEmpty(id, l)
	}
	return items
}

func (s *LockQueues[T]) deleteIfEmpty(id QueueID, l *lockQueue[T]) {
	if len(l.entries) == 0 {
		delete(s.queues, id)
		s.n.Add(-1)
	}
}

// Clear removes all lock queues. The open requests remain.
func (s *LockQueues[T]) Clear() {
	s.queues = nil
	s.n.Store(0)
}

// Prioritize gives the transactions that are now in a lock queue, and any older ones, priority over other writes.
func (s *LockQueues[T]) Prioritize(id QueueID) {
	if l := s.queues[id]; l != nil {
		l.priorityUntil = l.youngest
	}
}

// HasPriority reports whether the first item of a lock queue precedes the other writes to its grain.
func (s *LockQueues[T]) HasPriority(id QueueID) bool {
	l := s.queues[id]
	return l != nil && l.entries[0].age.began <= l.priorityUntil
}

// MayRequest reports whether a home may begin an attempt that asks for a grain.
func (s *LockQueues[T]) MayRequest(id QueueID) bool { return s.requests[id] < maxOpenRequests }

// RequestSent notes a request for a grain.
func (s *LockQueues[T]) RequestSent(id QueueID) {
	if s.requests == nil {
		s.requests = make(map[QueueID]int)
	}
	s.requests[id]++
}

// RequestEnded notes that a request for a grain has ended.
func (s *LockQueues[T]) RequestEnded(id QueueID) {
	if s.requests[id] > 1 {
		s.requests[id]--
	} else {
		delete(s.requests, id)
	}
}

// An Age orders the attempts in a lock queue. All shards agree on the order.
type Age struct {
	began  int64
	shard  uint32
	number uint64
}

// AgeOf returns the age of an attempt in a store with the given number of shards.
func AgeOf(attempt *storev1.Attempt, shards int) Age {
	return Age{attempt.GetBeganMs(), keyspace.Shard(attempt.GetHome(), uint32(shards)), attempt.GetNumber()}
}

// Older reports whether a is older than b.
func (a Age) Older(b Age) bool {
	return cmp.Or(cmp.Compare(a.began, b.began), cmp.Compare(a.shard, b.shard), cmp.Compare(a.number, b.number)) < 0
}

// headStart is how much older a transaction counts while it has holds.
const headStart = 5 * time.Second

// EffectiveStart returns the start time that an attempt reports for its transaction, which began at the given time in Unix
// milliseconds. An attempt that has holds goes first, because it keeps other grains from being used. Its head start is
// limited, so that a stream of such attempts starves no other.
func EffectiveStart(at int64, holds bool) int64 {
	if holds {
		return at - headStart.Milliseconds()
	}
	return at
}

// The bounds of [LockTimeout]. Other calls wait twice as long for a held grain, so they outlast such an attempt.
const (
	MinLockTimeout = time.Second
	maxLockTimeout = 5 * time.Second
)

// LockTimeout returns how long an attempt that has holds may wait for a grain, given its transaction's age in
// milliseconds. The timeout is short at first, because it breaks the deadlocks that involve slow handlers. It
// grows with the age, so that a later attempt outlasts a handler that is merely slow.
func LockTimeout(age int64) time.Duration {
	return min(max(time.Duration(age)*time.Millisecond, MinLockTimeout), maxLockTimeout)
}
