package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/txn"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// The calls of transactions wait for grains in lines; package txn describes the design. A line advances
// through an offer, which is queued whenever its grain may have become free.

func lineOf(g *grain) txn.ID { return txn.ID{Kind: g.kind.kind.Name(), Key: g.key} }

// contend queues the call of a try for a held or busy grain, until the moment limit if that is not 0. It returns
// false and leaves the call alone if the call has waited long enough. A patient call waits for as long as the
// grain changes hands.
func (hs *holds) contend(g *grain, c *call, try *storev1.Attempt, limit int64, patient bool) bool {
	s := hs.shard
	if patient && (!g.is(held) || hs.age(g) < callPatience) {
		c.waitUntil = 0
	}
	if !c.waitsOn(limit) {
		return false
	}
	if g.is(busy) {
		if err := s.waits.deadlock(g, c); err != nil {
			c.complete(err)
			return true
		}
	}
	hs.join(lineOf(g), c, try)
	return true
}

// join adds a call to a line, or fails the call.
func (hs *holds) join(id txn.ID, c *call, try *storev1.Attempt) {
	switch s := hs.shard; {
	case s.ownership.stopping(), s.rt.life.noWaits.Load():
		c.complete(errStopping)
	case s.rt.parked.len() >= s.rt.cfg.ParkLimit:
		s.refuse(c, errParkFull)
	default:
		hs.inLine.add(&s.parked, c)
		hs.lines.Join(id, c, txn.AgeOf(try, len(s.rt.shards)))
	}
}

// takeOut returns a queue of the calls that have left their line.
func (hs *holds) takeOut(calls ...*call) (q waitQueue) {
	for _, c := range calls {
		hs.inLine.remove(c)
		q.add(&hs.shard.parked, c)
	}
	return q
}

// handOn resumes the calls that have waited for a hold of g, and the first try of its line. Even if the grain is
// owed to that try, some calls go first: reads, the calls of handlers, for which other grains may be waiting,
// and the writes that have waited for owedAtMost.
func (hs *holds) handOn(g *grain, calls *waitQueue) {
	const owedAtMost = time.Second
	owed := hs.lines.Owed(lineOf(g))
	later := calls.extract(func(c *call) bool {
		return owed && !c.readOnly && len(c.callers()) == 0 &&
			time.Duration(c.waitUntil)-time.Since(clockOrigin) > callPatience-owedAtMost
	})
	later.resumeFirst()
	hs.offer(lineOf(g))
	calls.resumeFirst()
}

// slowEnded lets the line of a grain go before the calls that were resumed at the end of its slow handler.
func (hs *holds) slowEnded(g *grain) {
	hs.lines.Owe(lineOf(g))
	hs.offer(lineOf(g))
}

// offer queues an offer before the calls that were resumed earlier.
func (hs *holds) offer(id txn.ID) {
	if hs.lines.Has(id) {
		var q waitQueue
		q.add(&hs.shard.parked, hs.shard.newWork(0, "", new(offer(id)), nil))
		q.resumeFirst()
	}
}

// offer is the work that gives the first call of a line a turn, and then runs again.
type offer txn.ID

func (*offer) needs() needs { return needsNoReply }

func (o *offer) turn(s *shard, _ *grain, c *call) {
	hs, id := &s.holds, txn.ID(*o)
	if !hs.mayAdvance(id) {
		c.complete(nil)
		return
	}
	owed := hs.lines.Owed(id)
	q := hs.takeOut(hs.lines.Pop(id))
	next := q.first()
	next.granted = true // it has had a processor, and the rest of the line would overtake it in that queue
	next.arrival = arrival{}
	if !owed { // it yields to the messages that are waiting now
		s.mail.noteArrival(next)
	}
	q.add(&s.parked, c)
	q.resumeFirst()
}

// mayAdvance reports whether a line exists, and its first call would not have to join it again.
func (hs *holds) mayAdvance(id txn.ID) bool {
	if !hs.lines.Has(id) {
		return false
	}
	if id.Admission {
		return hs.lines.Admits(id)
	}
	g := hs.shard.residents.lookup(hs.shard.rt.catalog.Index(id.Kind), id.Key)
	return g == nil || !g.is(held|busy)
}

// sweepLines ends the waits that should not go on. It also replaces the offers that the shard has dropped.
func (hs *holds) sweepLines() {
	now := int64(time.Since(clockOrigin))
	for _, id := range hs.lines.IDs() {
		gone := hs.takeOut(hs.lines.Remove(id, func(c *call) bool { return (*queuedCall)(c).Gone() })...)
		gone.fail(errGivenUp)
		late := hs.takeOut(hs.lines.Remove(id, func(c *call) bool { return c.waitUntil <= now })...)
		late.resume()
		hs.offer(id)
	}
}

// anyLine reports whether a call waits in a line. Any goroutine may call it.
func (hs *holds) anyLine() bool { return hs.lines.Any() }

// admits, asked and answered serve the admission of a home; see txn.LockQueues.
func (hs *holds) admits(id txn.ID) bool { return hs.lines.Admits(id) }
func (hs *holds) asked(id txn.ID)       { hs.lines.Asked(id) }

func (hs *holds) answered(id txn.ID) {
	hs.lines.Answered(id)
	hs.offer(id)
}
