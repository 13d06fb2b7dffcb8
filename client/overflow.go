package client

import (
	"slices"
	"time"

	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A session has maxWaits numbers for blocking calls, and a call keeps its number for as long as it waits at the node. Further
// calls wait in an overflow queue. If that queue were strictly first in, first out, the waiters for one lock would block every
// other blocking call of the shard, possibly even the call that the lock's holder must make before it releases the lock. Two
// things prevent that.
//
// A few numbers are reserved, at most one for each key and method (a waitTarget). So however many calls wait for one target,
// the first call for another target goes to the node at once.
//
// The reserved numbers can run out too, so a request for a lock that gets no number is sent as a probe: without its wait, and
// with a number of the non-blocking sequence. If the lock refuses, the call returns to the queue. It is probed once more when
// its wait is over, and from time to time while it is the first for a target that has no call at the node.
//
// A call to a grain is never probed. It waits for a number.

const (
	reservedWaits = 16
	// reservedPerMethod leaves reserved numbers for other methods if the calls of one method wait at many keys.
	reservedPerMethod = reservedWaits / 2
	// maxProbes keeps the non-blocking sequence free for renewals and releases.
	maxProbes = 64
	// overflowTick is the interval at which the queued calls are checked.
	overflowTick = 100 * time.Millisecond
	// The first calls of the targets are probed every reprobeEvery, plus reprobeCost for each of them.
	reprobeEvery = time.Second
	reprobeCost  = 2 * time.Millisecond
)

// overflow holds the blocking calls for which an open session had no ordinary number. It is guarded by engine.mu.
type overflow struct {
	// queued is in the order of arrival. The calls in unprobed wait for a number too, but are also due for a probe.
	queued, unprobed callList
	// reserved has the calls that got a reserved number, and probes those that are being probed. Both may still have calls
	// that have moved on, so the rounds of those calls are not reused.
	reserved, probes []*call
	arrivals         uint64
	reprobeAt        time.Time
	// mayPass is false if no queued call can have a reserved number.
	mayPass bool
	ticking bool
}

// waitTarget identifies the calls that probably wait for the same thing. The kind and the method are empty for a lock.
type waitTarget struct{ kind, method, key string }

// place describes a call that has joined an overflow queue.
type place struct {
	target  waitTarget
	arrival uint64
	// waitEnds is when a request for a lock stops waiting. It is zero for a call that cannot be probed.
	waitEnds time.Time
}

func (p *place) isOver(now time.Time) bool { return !p.waitEnds.IsZero() && !now.Before(p.waitEnds) }

// placeOf returns the place of a call that has just arrived.
func (o *overflow) placeOf(c *call) *place {
	o.arrivals++
	p := &place{arrival: o.arrivals}
	if q := c.lockRequest(); q != nil {
		p.target.key = q.GetKey()
		p.waitEnds = c.began.Add(q.GetWait().AsDuration())
		return p
	}
	q := new(quernv1.GrainCommand)
	if c.method == invoke.GrainWriteSlow && codec.Unmarshal(c.of.message(c.command), q) == nil {
		p.target = waitTarget{q.GetKind(), q.GetMethod(), q.GetKey()}
	}
	return p
}

func (o *overflow) lists() [2]*callList { return [2]*callList{&o.queued, &o.unprobed} }

// first returns the call that gets the next ordinary number, or nil if the queue is empty.
func (o *overflow) first() *call {
	if o.queued.first != nil {
		return o.queued.first
	}
	return o.unprobed.first
}

// allowsReserved reports whether a call for the given target may have a reserved number.
func (o *overflow) allowsReserved(target waitTarget) bool {
	ofMethod := 0
	for _, c := range o.reserved {
		if c.place.target == target {
			return false
		}
		if c.place.target.kind == target.kind && c.place.target.method == target.method {
			ofMethod++
		}
	}
	return ofMethod < reservedPerMethod && len(o.reserved) < reservedWaits
}

// firstToPass returns the call that gets the next reserved number, or nil.
func (o *overflow) firstToPass() *call {
	if !o.mayPass {
		return nil
	}
	for _, list := range o.lists() {
		for c := list.first; c != nil; c = c.next {
			if o.allowsReserved(c.place.target) {
				return c
			}
		}
	}
	o.mayPass = false
	return nil
}

// reclaimReserved takes the reserved numbers back from the calls that have ended or have lost their session.
func (s *session) reclaimReserved() {
	o := &s.overflow
	before := len(o.reserved)
	o.reserved = slices.DeleteFunc(o.reserved, func(c *call) bool { return c.ended() || c.generation != s.generation })
	o.mayPass = o.mayPass || len(o.reserved) < before
}

// hasOrdinary reports whether a blocking call can have a number without taking a reserved one.
func (s *session) hasOrdinary() bool {
	return s.waits.open+len(s.waits.stragglers)-len(s.overflow.reserved) < maxWaits-reservedWaits
}

// resumeWaits numbers as many blocking calls as it can, and queues the others. The session must be open.
func (e *engine) resumeWaits(s *session) {
	all, o := &s.waits, &s.overflow
	if all.waiting.first == nil && o.first() == nil && len(o.reserved) == 0 {
		return
	}
	s.reclaimReserved()
	for c := all.waiting.pop(); c != nil; c = all.waiting.pop() {
		if o.first() == nil && s.hasOrdinary() && all.room() {
			e.sendNumbered(s, c)
		} else {
			e.addToOverflow(s, c)
		}
	}
	for {
		c, reserved := o.first(), !s.hasOrdinary()
		if reserved {
			c = o.firstToPass()
		}
		if c == nil || (!all.room() && !e.passOldest(s)) {
			break
		}
		c.list.unlink(c)
		if reserved {
			o.reserved = append(o.reserved, c)
		}
		e.sendNumbered(s, c)
	}
	e.startProbes(s)
}

// addToOverflow queues a call. A call that returns from a probe gets its old place.
func (e *engine) addToOverflow(s *session, c *call) {
	o := &s.overflow
	c.state, c.of.reusable = commandNeedsNumber, false
	list := &o.queued
	if c.place == nil {
		c.place = o.placeOf(c)
		if !c.place.waitEnds.IsZero() {
			list = &o.unprobed
		}
	}
	before := list.last
	for before != nil && before.place.arrival > c.place.arrival {
		before = before.prev
	}
	list.insertAfter(before, c)
	o.mayPass = o.mayPass || o.allowsReserved(c.place.target)
	if !o.ticking {
		o.ticking = true
		o.reprobeAt = time.Now().Add(reprobeEvery)
		e.after(overflowTick, nil, func() { e.tick(s) })
	}
}

// startProbes sends the probes that are due, as far as maxProbes allows. The session must be open.
func (e *engine) startProbes(s *session) {
	o := &s.overflow
	o.probes = slices.DeleteFunc(o.probes, func(c *call) bool { return c.ended() || !c.probing })
	for len(o.probes) < maxProbes && o.unprobed.first != nil {
		c := o.unprobed.pop()
		c.waits, c.probing = false, true
		o.probes = append(o.probes, c)
		e.dispatch(c) // the stream's writer numbers it
	}
}

// requeueProbed handles the reply to a probe. It returns false if that reply is the call's result.
func (e *engine) requeueProbed(c *call, reply []byte) bool {
	s := e.sessions[e.shard(c.command)]
	a := new(quernv1.LockServiceAcquireResponse)
	again := codec.Unmarshal(reply, a) == nil && !a.GetHeld() && !c.place.isOver(time.Now())
	c.probing = false
	if again {
		e.settle(c.command, false)
		c.waits, c.maybeApplied = true, false
		c.tries = 0
		e.addToOverflow(s, c)
		e.open(s) // the session may have been lost meanwhile
	}
	e.resumeWaiting(s)
	return again
}

// tick preserves the patience of the queued calls, and finds the ones that are due for a probe.
func (e *engine) tick(s *session) {
	o, now := &s.overflow, time.Now()
	if s.state == sessionOpen && e.hasOtherNode() {
		for _, list := range o.lists() {
			for c := list.first; c != nil; c = c.next {
				e.renewPatience(c, now.Add(overflowTick))
			}
		}
	}
	o.probeWhere(func(c *call) bool { return c.place.isOver(now) })
	if o.unprobed.first == nil && !now.Before(o.reprobeAt) {
		o.reprobeAt = now.Add(reprobeEvery + time.Duration(o.probeFirsts())*reprobeCost)
	}
	e.resumeWaiting(s)
	o.ticking = o.first() != nil
	if o.ticking {
		e.after(overflowTick, nil, func() { e.tick(s) })
	}
}

// probeFirsts makes the first call for each target due for a probe, unless the target has a reserved number. It returns their number.
func (o *overflow) probeFirsts() (n int) {
	seen := make(map[waitTarget]bool)
	for _, c := range o.reserved {
		seen[c.place.target] = true
	}
	o.probeWhere(func(c *call) bool {
		if c.place.waitEnds.IsZero() || seen[c.place.target] {
			return false
		}
		seen[c.place.target] = true
		n++
		return true
	})
	return n
}

// probeWhere moves the queued calls for which the callback returns true to o.unprobed.
func (o *overflow) probeWhere(due func(*call) bool) {
	for c := o.queued.first; c != nil; {
		next := c.next
		if due(c) {
			o.queued.unlink(c)
			o.unprobed.push(c)
		}
		c = next
	}
}
