package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/txn"
	"github.com/quern-io/quern/internal/wire/op"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// A transaction that needs a held or busy grain waits in that grain's lock queue, in which the oldest transaction
// comes first; package txn describes the design. Whenever the grain may have become free, the shard queues an
// advanceTurn, which resumes the waiting transactions one at a time until one of them takes the grain.

func lockQueueOf(g *grain) txn.QueueID { return txn.QueueID{Kind: g.kind.kind.Name(), Key: g.key} }

// contend adds a transaction's call to the lock queue of a held or busy grain, or fails the call. It returns false,
// and does neither, if the wait has timed out. That happens after holdWaitTimeout, or at limit, which is a time
// since clockOrigin or 0. If extend is set, holdWaitTimeout starts again unless the current hold itself is that
// old, so a call does not time out in a queue that is moving.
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

// dequeue moves calls that have been removed from their lock queue out of hs.queued, and returns them.
func (hs *holds) dequeue(calls ...*call) (q waitQueue) {
	for _, c := range calls {
		hs.queued.remove(c)
		q.add(&hs.shard.parked, c)
	}
	return q
}

// resumeWaiters resumes the ordinary calls that have waited for the hold of g to end, and advances its lock queue.
//
// The ordinary calls usually run first. If the lock queue has priority (see slowEnded), writes run after it
// instead. Two kinds of writes are exempt: those that a handler has made, because that handler's grain is waiting
// too, and those that have already waited for maxWriteDelay.
func (hs *holds) resumeWaiters(g *grain, calls *waitQueue) {
	const maxWriteDelay = time.Second
	hasPriority := hs.lockQueues.HasPriority(lockQueueOf(g))
	later := calls.extract(func(c *call) bool {
		return hasPriority && !hs.shard.isRead(c) && len(c.callers()) == 0 &&
			time.Duration(c.waitUntil)-time.Since(clockOrigin) > holdWaitTimeout-maxWriteDelay
	})
	if hs.lockQueues.Has(lockQueueOf(g)) {
		for c := range calls.all {
			c.granted = !op.Gone(c.done) // if it waited for a processor again, the lock queue would overtake it
		}
	}
	// Each of these lines adds to the front of the shard's ready calls, so they take effect in reverse order.
	later.resumeFirst()
	hs.advance(lockQueueOf(g))
	calls.resumeFirst()
}

// slowEnded gives a grain's lock queue priority over other writes, because a slow handler of the grain has ended.
// Otherwise a series of slow handlers would starve the transactions.
func (hs *holds) slowEnded(g *grain) {
	hs.lockQueues.Prioritize(lockQueueOf(g))
	hs.advance(lockQueueOf(g))
}

// advance queues an advanceTurn for a lock queue, if it has calls, ahead of the calls that were resumed earlier.
func (hs *holds) advance(id txn.QueueID) {
	if hs.lockQueues.Has(id) {
		var q waitQueue
		q.add(&hs.shard.parked, hs.shard.newWork(0, "", new(advanceTurn(id)), nil))
		q.resumeFirst()
	}
}

// advanceTurn is the work that resumes the first call of a lock queue. It queues itself again behind that call, and
// ends once the grain is taken or the lock queue is empty.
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
	next.granted = true // if it waited for a processor again, the rest of the lock queue would overtake it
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

// sweepLockQueues runs periodically. It fails the calls whose callers have gone, and resumes those that have timed
// out. It also advances each queue, in case the shard has dropped its advanceTurn.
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

// mayRequest, requestSent and requestEnded limit the open requests that this shard, as a home, has for one grain.
// See "Throttling" in package txn.
func (hs *holds) mayRequest(id txn.QueueID) bool { return hs.lockQueues.MayRequest(id) }
func (hs *holds) requestSent(id txn.QueueID)     { hs.lockQueues.RequestSent(id) }

func (hs *holds) requestEnded(id txn.QueueID) {
	hs.lockQueues.RequestEnded(id)
	hs.advance(id)
}
