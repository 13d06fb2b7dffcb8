package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/txn"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// The calls of transactions wait for grains in lock queues; package txn describes the design. A lock queue advances
// through an offer, which is queued whenever its grain may have become free.

func lockQueueOf(g *grain) txn.QueueID { return txn.QueueID{Kind: g.kind.kind.Name(), Key: g.key} }

// contend queues the call of an attempt for a held or busy grain, until the moment limit if that is not 0. It returns
// false and leaves the call alone if the call has waited long enough. A patient call waits for as long as the
// grain changes hands.
func (hs *holds) contend(g *grain, c *call, attempt *storev1.Attempt, limit int64, extend bool) bool {
	s := hs.shard
	if extend && (!g.is(held) || hs.age(g) < holdWaitTimeout) {
		c.waitUntil = 0
	}
	if !c.beginWait(limit) {
		return false
	}
	if g.is(busy) {
		if err := s.waits.deadlock(g, c); err != nil {
			c.complete(err)
			return true
		}
	}
	hs.enqueue(lockQueueOf(g), c, attempt)
	return true
}

// enqueue adds a call to a lock queue, or fails the call.
func (hs *holds) enqueue(id txn.QueueID, c *call, attempt *storev1.Attempt) {
	switch s := hs.shard; {
	case s.ownership.stopping(), s.rt.life.noWaits.Load():
		c.complete(errStopping)
	case s.rt.parked.len() >= s.rt.cfg.ParkLimit:
		s.refuse(c, errParkFull)
	default:
		hs.queued.add(&s.parked, c)
		hs.lockQueues.Join(id, c, txn.AgeOf(attempt, len(s.rt.shards)))
	}
}

// dequeue returns a queue of the calls that have left their lock queue.
func (hs *holds) dequeue(calls ...*call) (q waitQueue) {
	for _, c := range calls {
		hs.queued.remove(c)
		q.add(&hs.shard.parked, c)
	}
	return q
}

// resumeWaiters resumes the calls that have waited for a hold of g, and the first attempt of its lock queue. Even if the grain is
// owed to that attempt, some calls go first: reads, the calls of handlers, for which other grains may be waiting,
// and the writes that have waited for maxWriteDelay.
func (hs *holds) resumeWaiters(g *grain, calls *waitQueue) {
	const maxWriteDelay = time.Second
	hasPriority := hs.lockQueues.HasPriority(lockQueueOf(g))
	later := calls.extract(func(c *call) bool {
		return hasPriority && !c.readOnly && len(c.callers()) == 0 &&
			time.Duration(c.waitUntil)-time.Since(clockOrigin) > holdWaitTimeout-maxWriteDelay
	})
	later.resumeFirst()
	hs.advance(lockQueueOf(g))
	calls.resumeFirst()
}

// slowEnded lets the lock queue of a grain go before the calls that were resumed at the end of its slow handler.
func (hs *holds) slowEnded(g *grain) {
	hs.lockQueues.Prioritize(lockQueueOf(g))
	hs.advance(lockQueueOf(g))
}

// advance queues an offer before the calls that were resumed earlier.
func (hs *holds) advance(id txn.QueueID) {
	if hs.lockQueues.Has(id) {
		var q waitQueue
		q.add(&hs.shard.parked, hs.shard.newWork(0, "", new(advanceTurn(id)), nil))
		q.resumeFirst()
	}
}

// advanceTurn is the work that gives the first call of a lock queue a turn, and then runs again.
type advanceTurn txn.QueueID

func (*advanceTurn) needs() needs { return needsNoReply }

func (o *advanceTurn) turn(s *shard, _ *grain, c *call) {
	hs, id := &s.holds, txn.QueueID(*o)
	if !hs.mayAdvance(id) {
		c.complete(nil)
		return
	}
	hasPriority := hs.lockQueues.HasPriority(id)
	q := hs.dequeue(hs.lockQueues.Pop(id))
	next := q.first()
	next.granted = true // it has had a processor, and the rest of the lock queue would overtake it in that queue
	next.arrival = arrival{}
	if !hasPriority { // it yields to the messages that are waiting now
		s.mail.noteArrival(next)
	}
	q.add(&s.parked, c)
	q.resumeFirst()
}

// mayAdvance reports whether a lock queue exists, and its first call would not have to join it again.
func (hs *holds) mayAdvance(id txn.QueueID) bool {
	if !hs.lockQueues.Has(id) {
		return false
	}
	if id.Throttle {
		return hs.lockQueues.MayRequest(id)
	}
	g := hs.shard.residents.lookup(hs.shard.rt.catalog.Index(id.Kind), id.Key)
	return g == nil || !g.is(held|busy)
}

// sweepLockQueues ends the waits that should not go on. It also replaces the offers that the shard has dropped.
func (hs *holds) sweepLockQueues() {
	now := int64(time.Since(clockOrigin))
	for _, id := range hs.lockQueues.IDs() {
		gone := hs.dequeue(hs.lockQueues.Remove(id, func(c *call) bool { return (*queuedCall)(c).Gone() })...)
		gone.fail(errGivenUp)
		late := hs.dequeue(hs.lockQueues.Remove(id, func(c *call) bool { return c.waitUntil <= now })...)
		late.resume()
		hs.advance(id)
	}
}

// anyQueued reports whether a call waits in a lock queue. Any goroutine may call it.
func (hs *holds) anyQueued() bool { return hs.lockQueues.Any() }

// mayRequest, asked and answered serve the admission of a home; see txn.LockQueues.
func (hs *holds) mayRequest(id txn.QueueID) bool { return hs.lockQueues.MayRequest(id) }
func (hs *holds) requestSent(id txn.QueueID)     { hs.lockQueues.RequestSent(id) }

func (hs *holds) requestEnded(id txn.QueueID) {
	hs.lockQueues.RequestEnded(id)
	hs.advance(id)
}
