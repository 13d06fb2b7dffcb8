package client

import (
	"slices"
	"time"

	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A session has maxWaits numbers for blocking calls, and a call keeps its number for as long as it waits at the node. Further
// calls stand in the client. If they only took turns, the waiters for one lock would hold up every other blocking call of the
// shard, possibly even the call that the lock's holder must make before it releases the lock. Two things prevent that.
//
// The last numbers are spares. The calls of one method to one key form a line, and a line gets at most one spare. So however
// long one line is, the first call of another line goes to the node at once.
//
// The spares can run out too, so a request for a lock that gets no number is sent as a probe: without its wait, and with a
// number of the non-blocking sequence. If the lock refuses, the call stands again. It is probed once more when its wait is over, and
// from time to time while it is the first of a line that has no call at the node.
//
// A call to a grain is never probed. It waits for a number.

const (
	spareWaits = 16
	// sparesPerMethod leaves spares for other methods if the calls of one method wait at many keys.
	sparesPerMethod = spareWaits / 2
	// maxProbes keeps the non-blocking sequence free for renewals and releases.
	maxProbes = 64
	// crowdTick is the interval at which the standing calls are checked.
	crowdTick = 100 * time.Millisecond
	// The first calls of the lines are probed every reprobeEvery, plus reprobeCost for each of them.
	reprobeEvery = time.Second
	reprobeCost  = 2 * time.Millisecond
)

// crowd holds the blocking calls for which an open session had no ordinary number. It is guarded by engine.mu.
type crowd struct {
	// standing is in the order of arrival. The calls in unprobed stand too, but are also due for a probe.
	standing, unprobed callList
	// spares has the calls that got a spare number, and probes those that are being probed. Both may still have calls
	// that have moved on, so the rounds of those calls are not reused.
	spares, probes []*call
	arrivals       uint64
	reprobeAt      time.Time
	// mayPass is false if no standing call can have a spare.
	mayPass bool
	ticking bool
}

// line identifies the calls that probably wait for the same thing. The kind and the method are empty for a lock.
type line struct{ kind, method, key string }

// place describes a call that has joined a crowd.
type place struct {
	line
	arrival uint64
	// waitEnds is when a request for a lock stops waiting. It is zero for a call that cannot be probed.
	waitEnds time.Time
}

func (p *place) isOver(now time.Time) bool { return !p.waitEnds.IsZero() && !now.Before(p.waitEnds) }

// placeOf returns the place of a call that has just arrived.
func (cr *crowd) placeOf(c *call) *place {
	cr.arrivals++
	p := &place{arrival: cr.arrivals}
	if q := c.lockRequest(); q != nil {
		p.key = q.GetKey()
		p.waitEnds = c.began.Add(q.GetWait().AsDuration())
		return p
	}
	q := new(quernv1.GrainCommand)
	if c.method == invoke.GrainWriteSlow && codec.Unmarshal(c.of.message(c.command), q) == nil {
		p.line = line{q.GetKind(), q.GetMethod(), q.GetKey()}
	}
	return p
}

func (cr *crowd) lists() [2]*callList { return [2]*callList{&cr.standing, &cr.unprobed} }

// first returns the call that gets the next ordinary number, or nil if no call stands.
func (cr *crowd) first() *call {
	if cr.standing.first != nil {
		return cr.standing.first
	}
	return cr.unprobed.first
}

// allowsSpare reports whether a call of the given line may have a spare.
func (cr *crowd) allowsSpare(l line) bool {
	ofMethod := 0
	for _, c := range cr.spares {
		if c.place.line == l {
			return false
		}
		if c.place.kind == l.kind && c.place.method == l.method {
			ofMethod++
		}
	}
	return ofMethod < sparesPerMethod && len(cr.spares) < spareWaits
}

// firstToPass returns the call that gets the next spare, or nil.
func (cr *crowd) firstToPass() *call {
	if !cr.mayPass {
		return nil
	}
	for _, list := range cr.lists() {
		for c := list.first; c != nil; c = c.next {
			if cr.allowsSpare(c.place.line) {
				return c
			}
		}
	}
	cr.mayPass = false
	return nil
}

// reclaimSpares takes the spares back from the calls that have ended or have lost their session.
func (s *session) reclaimSpares() {
	cr := &s.crowd
	before := len(cr.spares)
	cr.spares = slices.DeleteFunc(cr.spares, func(c *call) bool { return c.ended() || c.generation != s.generation })
	cr.mayPass = cr.mayPass || len(cr.spares) < before
}

// hasOrdinary reports whether a blocking call can have a number without taking a spare.
func (s *session) hasOrdinary() bool {
	return s.waits.open+len(s.waits.stragglers)-len(s.crowd.spares) < maxWaits-spareWaits
}

// resumeWaits numbers as many blocking calls as it can, and lets the others stand. The session must be open.
func (e *engine) resumeWaits(s *session) {
	all, cr := &s.waits, &s.crowd
	if all.waiting.first == nil && cr.first() == nil && len(cr.spares) == 0 {
		return
	}
	s.reclaimSpares()
	for c := all.waiting.pop(); c != nil; c = all.waiting.pop() {
		if cr.first() == nil && s.hasOrdinary() && all.room() {
			e.sendNumbered(s, c)
		} else {
			e.stand(s, c)
		}
	}
	for {
		c, spare := cr.first(), !s.hasOrdinary()
		if spare {
			c = cr.firstToPass()
		}
		if c == nil || (!all.room() && !e.passOldest(s)) {
			break
		}
		c.list.unlink(c)
		if spare {
			cr.spares = append(cr.spares, c)
		}
		e.sendNumbered(s, c)
	}
	e.startProbes(s)
}

// stand adds a call to the crowd. A call that returns from a probe gets its old place.
func (e *engine) stand(s *session, c *call) {
	cr := &s.crowd
	c.state, c.of.reusable = commandNeedsNumber, false
	list := &cr.standing
	if c.place == nil {
		c.place = cr.placeOf(c)
		if !c.place.waitEnds.IsZero() {
			list = &cr.unprobed
		}
	}
	before := list.last
	for before != nil && before.place.arrival > c.place.arrival {
		before = before.prev
	}
	list.insertAfter(before, c)
	cr.mayPass = cr.mayPass || cr.allowsSpare(c.place.line)
	if !cr.ticking {
		cr.ticking = true
		cr.reprobeAt = time.Now().Add(reprobeEvery)
		e.after(crowdTick, nil, func() { e.tick(s) })
	}
}

// startProbes sends the probes that are due, as far as maxProbes allows. The session must be open.
func (e *engine) startProbes(s *session) {
	cr := &s.crowd
	cr.probes = slices.DeleteFunc(cr.probes, func(c *call) bool { return c.ended() || !c.probing })
	for len(cr.probes) < maxProbes && cr.unprobed.first != nil {
		c := cr.unprobed.pop()
		c.waits, c.probing = false, true
		cr.probes = append(cr.probes, c)
		e.dispatch(c) // the stream's writer numbers it
	}
}

// standAgain handles the reply to a probe. It returns false if that reply is the call's result.
func (e *engine) standAgain(c *call, reply []byte) bool {
	s := e.sessions[e.shard(c.command)]
	a := new(quernv1.LockServiceAcquireResponse)
	again := codec.Unmarshal(reply, a) == nil && !a.GetHeld() && !c.place.isOver(time.Now())
	c.probing = false
	if again {
		e.settle(c.command, false)
		c.waits, c.maybeApplied = true, false
		c.tries = 0
		e.stand(s, c)
		e.open(s) // the session may have been lost meanwhile
	}
	e.resumeWaiting(s)
	return again
}

// tick preserves the patience of the standing calls, and finds the ones that are due for a probe.
func (e *engine) tick(s *session) {
	cr, now := &s.crowd, time.Now()
	if s.state == sessionOpen && e.hasOtherNode() {
		for _, list := range cr.lists() {
			for c := list.first; c != nil; c = c.next {
				e.renewPatience(c, now.Add(crowdTick))
			}
		}
	}
	cr.probeWhere(func(c *call) bool { return c.place.isOver(now) })
	if cr.unprobed.first == nil && !now.Before(cr.reprobeAt) {
		cr.reprobeAt = now.Add(reprobeEvery + time.Duration(cr.probeFirsts())*reprobeCost)
	}
	e.resumeWaiting(s)
	cr.ticking = cr.first() != nil
	if cr.ticking {
		e.after(crowdTick, nil, func() { e.tick(s) })
	}
}

// probeFirsts makes the first call of each line due for a probe, unless the line has a spare. It returns their number.
func (cr *crowd) probeFirsts() (n int) {
	seen := make(map[line]bool)
	for _, c := range cr.spares {
		seen[c.place.line] = true
	}
	cr.probeWhere(func(c *call) bool {
		if c.place.waitEnds.IsZero() || seen[c.place.line] {
			return false
		}
		seen[c.place.line] = true
		n++
		return true
	})
	return n
}

// probeWhere moves the standing calls for which the callback returns true to cr.unprobed.
func (cr *crowd) probeWhere(due func(*call) bool) {
	for c := cr.standing.first; c != nil; {
		next := c.next
		if due(c) {
			cr.standing.unlink(c)
			cr.unprobed.push(c)
		}
		c = next
	}
}
