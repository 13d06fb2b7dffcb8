package lock

import (
	"container/heap"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/kind"
)

// lock is the state of one lock. The zero value is a free lock.
//
// These invariants hold after each turn:
//   - The holders are either all shared, or all exclusive. The number of exclusive holders is at
//     most the number of permits.
//   - The first waiter in the queue cannot be admitted.
//   - If there are no entries, the fields permits and armed are 0.
//   - If there are entries, the time in the field armed is not later than the deadline of any
//     entry.
type lock struct {
	lockCore
	// deadlines and lookup each hold all entries of both lists. However, lookup is nil while
	// there are few entries, because a linear search is then faster than a map.
	deadlines dueHeap
	lookup    *lockIndex
	log       *lockLog   // undo log of the current turn; nil until Begin is called
	spare     *lockEntry // a removed entry, reused for the next owner
	layout    *layout    // nil unless the lock has fragments
}

// lockCore holds the fields that Undo restores with a single assignment.
type lockCore struct {
	holders, queue entryList
	bytes          int   // approximate size of the record
	armed          int64 // the time that Due returns
	permits        uint32
	maxInline      uint16 // see Kind
	reloaded       bool   // the lock has had no turn since it was decoded
	quiet          bool   // the latest turn has changed nothing that watchers see
}

type entryState uint8

const (
	queued entryState = iota
	granted
	held
)

// lockEntry is one owner's hold on a lock, or the owner's position in the queue.
type lockEntry struct {
	prev, next *lockEntry
	chunk      *chunk // nil unless the entry is stored in a fragment
	owner      string
	token      uint64
	// handlerRun is the number of the handler's run that has the entry, or 0 if the owner was named; see takeover.go.
	handlerRun uint64
	repeats    uint64 // counts the later requests that share the hold; see takeover.go
	ttl        int64  // milliseconds
	stored     int64  // the duration in the record. Invariant: it equals ttl unless the entry is held
	due        int64  // the end of a lease's interval, or else the deadline at which the lock removes the entry
	afterDue   int64  // the part of a lease that follows due; see lease.go
	since      int64  // time at which a holder got the lock, or 0 if unknown
	heapIndex  int32  // index in the heap
	state      entryState
	shared     bool
	away       bool // the entry predates a reload, and its owner has not called since
}

// entryList is a doubly linked list of entries.
type entryList struct {
	first, last *lockEntry
	n           uint32
}

// maxUnindexed is the largest number of entries that are searched without an index.
const maxUnindexed = 8

type lockIndex struct {
	owners map[string]*lockEntry
	tokens map[uint64]*lockEntry
}

// find returns an owner's entry, or nil.
func (l *lock) find(owner string) *lockEntry {
	if l.lookup != nil {
		return l.lookup.owners[owner]
	}
	for _, e := range l.deadlines {
		if e.owner == owner {
			return e
		}
	}
	return nil
}

// findToken returns the holder that has the given token, or nil.
func (l *lock) findToken(token uint64) *lockEntry {
	if l.lookup != nil {
		return l.lookup.tokens[token]
	}
	for e := l.holders.first; e != nil; e = e.next {
		if e.token == token {
			return e
		}
	}
	return nil
}

// admits reports whether the current holders allow one more holder in the given mode.
func (l *lock) admits(shared bool) bool {
	switch {
	case l.holders.n == 0:
		return true
	case shared != l.holders.first.shared:
		return false
	case shared:
		return l.holders.n < grains.MaxLockHolders
	default:
		return l.holders.n < l.permits
	}
}

// add appends an entry to a list.
func (l *lock) add(to *entryList, w acquireArgs, state entryState, due int64) *lockEntry {
	e := l.spare
	l.spare = nil
	if e == nil {
		e = &lockEntry{}
	}
	if l.lookup != nil { // otherwise Undo does not need the entry
		l.touch(e)
	}
	*e = lockEntry{owner: w.owner, handlerRun: w.run, ttl: w.ttl, stored: w.ttl, shared: w.shared, state: state, due: due}
	l.permits = w.permits
	l.bytes += len(e.owner) + entryBytes
	l.link(to, e)
	heap.Push(&l.deadlines, e)
	if l.lookup != nil {
		l.lookup.add(e)
	} else if l.holders.n+l.queue.n > maxUnindexed {
		l.index()
	}
	return e
}

// index builds the maps from owners and tokens to entries.
func (l *lock) index() {
	l.lookup = &lockIndex{make(map[string]*lockEntry), make(map[uint64]*lockEntry)}
	for _, e := range l.deadlines {
		l.lookup.add(e)
	}
}

func (x *lockIndex) add(e *lockEntry) {
	x.owners[e.owner] = e
	if e.token != 0 {
		x.tokens[e.token] = e
	}
}

func (x *lockIndex) remove(e *lockEntry) {
	delete(x.owners, e.owner)
	delete(x.tokens, e.token)
}

func (l *lock) setToken(e *lockEntry, token uint64) {
	e.token = token
	if l.lookup != nil {
		l.lookup.tokens[token] = e
	}
}

// setDue changes an entry's deadline. The caller must have called touch for the entry.
func (l *lock) setDue(e *lockEntry, due int64) {
	e.due = due
	heap.Fix(&l.deadlines, int(e.heapIndex))
}

func (l *lock) link(to *entryList, e *lockEntry) {
	e.prev, e.next = to.last, nil
	if to.last == nil {
		to.first = e
	} else {
		l.touch(to.last)
		to.last.next = e
	}
	to.last = e
	to.n++
}

func (l *lock) unlink(from *entryList, e *lockEntry) {
	if e.prev == nil {
		from.first = e.next
	} else {
		l.touch(e.prev)
		e.prev.next = e.next
	}
	if e.next == nil {
		from.last = e.prev
	} else {
		l.touch(e.next)
		e.next.prev = e.prev
	}
	from.n--
	l.detach(e)
}

// remove removes an entry from its list and from the lock.
func (l *lock) remove(from *entryList, e *lockEntry) {
	l.touch(e)
	l.unlink(from, e)
	heap.Remove(&l.deadlines, int(e.heapIndex))
	l.bytes -= len(e.owner) + entryBytes
	if l.lookup != nil {
		l.lookup.remove(e)
	}
	if l.holders.n+l.queue.n == 0 {
		l.permits, l.lookup = 0, nil
	}
	*e = lockEntry{}
	l.spare = e
}

// leave removes an entry in any state, and wakes the entry's parked call, if any.
func (l *lock) leave(t *kind.Turn, e *lockEntry) {
	if e.state != held && !e.away {
		t.Wake(e.owner)
	}
	if e.state == queued {
		l.remove(&l.queue, e)
	} else {
		l.remove(&l.holders, e)
	}
}

// promote grants the lock to waiters in queue order for as long as they can be admitted.
func (l *lock) promote(t *kind.Turn) {
	for e := l.queue.first; e != nil && l.admits(e.shared); e = l.queue.first {
		l.touch(e)
		l.unlink(&l.queue, e)
		l.link(&l.holders, e)
		e.state, e.since = granted, t.Now()
		l.setToken(e, t.Next())
		due := e.due // a waiter that is away keeps its deadline
		if !e.away {
			due = t.Now() + min(e.ttl, gracePeriod)
			t.Wake(e.owner)
		}
		l.setDue(e, due)
	}
}

// expire removes the entries whose deadlines have passed. The entries are handled in deadline
// order, so a waiter still gets the lock if the holder's lease ended before the waiter's timeout.
func (l *lock) expire(t *kind.Turn) (changed bool) {
	for len(l.deadlines) > 0 && l.deadlines[0].due <= t.Now() {
		e := l.deadlines[0]
		if e.afterDue > 0 {
			l.endInterval(e, t.Now())
			continue
		}
		l.leave(t, e)
		l.promote(t)
		changed = true
	}
	return changed
}

// start sets the deadlines of a lock that has just been decoded. Undo does not revert these
// deadlines. If it did, every refused call would extend the leases.
func (l *lock) start(now int64) {
	if !l.reloaded {
		return
	}
	l.reloaded = false
	for _, e := range l.deadlines {
		if e.state == held {
			e.due = e.beginInterval(now, e.stored)
		} else {
			e.away, e.due = true, now+min(e.ttl, gracePeriod)
		}
	}
	heap.Init(&l.deadlines)
	if l.log != nil {
		l.log.core = l.lockCore
	}
}

// arm updates l.armed so that the invariant described at the type lock holds, and reports whether
// the value changed. If the time in l.armed has passed, arm moves that time to the next deadline.
func (l *lock) arm(now int64) (moved bool) {
	next := int64(0)
	if len(l.deadlines) > 0 {
		next = l.deadlines[0].due
		if now < l.armed && l.armed <= next {
			return false
		}
	}
	moved = l.armed != next
	l.armed = next
	return moved
}

// Due implements kind.State.
func (l *lock) Due() int64 { return l.armed }

// Pinned implements kind.Pinner. A lock that is in use must stay in memory. Each reload extends the
// leases, so a lock that was evicted and reloaded repeatedly might never expire.
func (l *lock) Pinned() bool { return l.holders.n > 0 || l.queue.n > 0 }

// Postpone implements kind.Postponer. The timer keeps its time, because it may fire early.
func (l *lock) Postpone(ms int64) {
	for _, e := range l.deadlines {
		e.due += ms
	}
}

// dueHeap is a min-heap of all entries, ordered by deadline.
type dueHeap []*lockEntry

func (h *dueHeap) has(e *lockEntry) bool { return int(e.heapIndex) < len(*h) && (*h)[e.heapIndex] == e }

// Len implements heap.Interface.
func (h *dueHeap) Len() int { return len(*h) }

// Less implements heap.Interface. If deadlines are equal, a holder sorts before a waiter, so that
// the waiter still gets the lock.
func (h *dueHeap) Less(i, j int) bool {
	a, b := (*h)[i], (*h)[j]
	return a.due < b.due || (a.due == b.due && a.token != 0 && b.token == 0)
}

// Swap implements heap.Interface.
func (h *dueHeap) Swap(i, j int) {
	a, b := (*h)[j], (*h)[i]
	(*h)[i], (*h)[j] = a, b
	a.heapIndex, b.heapIndex = int32(i), int32(j)
}

// Push implements heap.Interface.
func (h *dueHeap) Push(x any) {
	e, _ := x.(*lockEntry)
	e.heapIndex = int32(len(*h))
	*h = append(*h, e)
}

// Pop implements heap.Interface.
func (h *dueHeap) Pop() any {
	last := len(*h) - 1
	e := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return e
}
