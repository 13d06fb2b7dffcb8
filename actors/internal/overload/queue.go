package overload

import (
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
)

// ErrShed is the error of a shed call. Its delay is longer than the time that such a call has left, so a client
// retries only the calls that have no deadline.
var ErrShed = failure.New(failure.Overloaded,
	"the node is overloaded, and the call would wait too long for a processor; nothing was done").After(maxReserve)

// A Number is the place of a call in the order of arrival. A call that has to queue again, for example after a
// load, keeps its number. Zero means that the call has none yet. Numbers wrap around.
type Number uint32

// Call is what a [Queue] holds.
type Call interface {
	// Gone reports whether the caller has stopped waiting.
	Gone() bool
	// Shed fails the call, which has left the queue and has had no effect. It must not use the queue.
	Shed()
}

// Queue holds the calls of one shard and class that wait for a processor, in the order of their numbers. Its
// user must bound it. It is not safe for concurrent use. Times are offsets from one origin.
type Queue[C Call] struct {
	node    *Node
	sheds   bool
	entries []entry[C]
	// At the time shedAt, an overload last shed a call from this queue, which had waited for shedAfter.
	shedAt, shedAfter time.Duration
}

type entry[C Call] struct {
	wait
	call   C
	number Number
}

// Init attaches the queue to its node. Only a queue of the class Calls sheds.
func (q *Queue[C]) Init(n *Node, class Class) {
	q.node = n
	q.sheds = class == Calls
}

// Len returns the number of calls.
func (q *Queue[C]) Len() int { return len(q.entries) }

// Contains reports whether any call matches.
func (q *Queue[C]) Contains(match func(C) bool) bool {
	return slices.ContainsFunc(q.entries, func(e entry[C]) bool { return match(e.call) })
}

// Refuses reports whether a new call would only wait to be shed, and then counts it as shed. That is so if the
// queue has just shed a call after a wait that this one cannot afford either, and has a backlog again.
func (q *Queue[C]) Refuses(now, deadline time.Duration) bool {
	if q.shedAfter == 0 || now-q.shedAt > 2*q.shedAfter {
		return false
	}
	// The node's last call needs a successor, or the processor would be idle until the next one arrives.
	if len(q.entries) == 0 || now-q.entries[0].since < q.shedAfter/4 || q.node.queued.Load() == 1 {
		return false
	}
	p := &q.node.policy
	p.mu.Lock()
	refuses := p.shedsEarly(wait{now, deadline}, q.shedAfter)
	p.mu.Unlock()
	if refuses {
		q.node.shed.Add(1)
	}
	return refuses
}

// Add queues a call, and returns the call's number, which is new if the given one is zero. A zero deadline
// means that the call has no deadline.
func (q *Queue[C]) Add(c C, number Number, now, deadline time.Duration) Number {
	at := len(q.entries)
	if number != 0 {
		at, _ = slices.BinarySearchFunc(q.entries, number, func(e entry[C], n Number) int { return int(int32(e.number - n)) })
	}
	for number == 0 {
		number = Number(q.node.numbers.Add(1))
	}
	q.entries = slices.Insert(q.entries, at, entry[C]{wait{now, deadline}, c, number})
	q.count(1)
	return number
}

// Next removes and returns the first call that may run, and sheds the calls before it.
func (q *Queue[C]) Next(now time.Duration) (c C, found bool) {
	for len(q.entries) > 0 {
		e := q.entries[0]
		q.entries[0] = entry[C]{}
		q.entries = q.entries[1:]
		q.count(-1)
		if q.keeps(e, now, true) {
			return e.call, true
		}
	}
	q.entries = nil
	return c, false
}

// Sweep sheds the calls that should no longer wait, so that their callers learn of it in time.
func (q *Queue[C]) Sweep(now time.Duration) {
	before := len(q.entries)
	q.entries = slices.DeleteFunc(q.entries, func(e entry[C]) bool { return !q.keeps(e, now, false) })
	q.count(len(q.entries) - before)
}

// Clear removes all calls, and passes them to the given function.
func (q *Queue[C]) Clear(each func(C)) {
	all := q.entries
	q.entries = nil
	q.count(-len(all))
	for _, e := range all {
		each(e.call)
	}
}

func (q *Queue[C]) count(change int) {
	if q.sheds {
		q.node.queued.Add(int64(change))
	}
}

// keeps reports whether a call may run or go on waiting, and sheds it otherwise.
func (q *Queue[C]) keeps(e entry[C], now time.Duration, runs bool) bool {
	if !q.sheds {
		return true
	}
	gone, p := e.call.Gone(), &q.node.policy
	p.mu.Lock()
	lost := p.sheds(now, e.wait, gone)
	if !lost && runs {
		p.run(now, e.wait)
	}
	if lost && p.cannotAfford(e.wait, now-e.since) {
		q.shedAt = now
		q.shedAfter = now - e.since
	}
	p.mu.Unlock()
	if lost {
		q.node.shed.Add(1)
		e.call.Shed()
	}
	return !lost
}
