package actors

import "sync/atomic"

// waitQueue holds calls that wait for the same event, oldest first, and keeps the shard's counts of
// them. Every call that a limit counts enters and leaves through its methods. The zero value is an
// empty queue. Only the shard's turn may use a queue.
//
// A call waits either for a turn (add), or with the result of its turn (addReply). The owner of a queue
// must empty it when the event has happened (resume), when the event cannot happen (fail), and when the
// activation ends (ownership.deferAll).
type waitQueue struct {
	calls callList
	// Invariant: count includes the calls. It may be nil only while the queue is empty.
	count *waitCount
}

// waitCount counts the calls in those queues of a shard that share a limit. A shard has two: see the
// fields waiting and parked.
type waitCount struct {
	n     int
	node  *nodeWaitCount // nil if the limit applies to each shard
	ready *callList      // where resumed calls go; see mailbox.ready
}

// nodeWaitCount is the sum of a waitCount over all shards.
type nodeWaitCount struct{ n atomic.Int64 }

// newWaitCount returns a count whose queues resume their calls into ready. The argument node may be nil.
func newWaitCount(ready *callList, node *nodeWaitCount) waitCount {
	return waitCount{node: node, ready: ready}
}

func (w *waitCount) len() int { return w.n }

func (w *waitCount) add(delta int) {
	w.n += delta
	if w.node != nil {
		w.node.n.Add(int64(delta))
	}
}

// len may be called by any goroutine.
func (w *nodeWaitCount) len() int { return int(w.n.Load()) }

func (q *waitQueue) len() int { return q.calls.n }

// first returns the oldest call, or nil.
func (q *waitQueue) first() *call { return q.calls.first }

// last returns the newest call, or nil.
func (q *waitQueue) last() *call { return q.calls.last }

// all yields the calls. The queue must not change meanwhile.
func (q *waitQueue) all(yield func(*call) bool) {
	for c := q.calls.first; c != nil && yield(c); c = c.next {
	}
}

// add queues a call that waits for a turn. The caller has checked the limit, so the call is admitted from
// now on. All calls of a queue must have the same count.
func (q *waitQueue) add(count *waitCount, c *call) {
	c.accepted = true
	q.push(count, c)
}

// addReply queues a call that has had its turn, and keeps its result in c.err. Such a call may have changed
// a state, so it must never fail as if nothing had been done, unless that change is rolled back.
func (q *waitQueue) addReply(count *waitCount, c *call, result error) {
	c.accepted = true
	c.err = result
	q.push(count, c)
}

func (q *waitQueue) push(count *waitCount, c *call) {
	q.count = count
	q.calls.push(c)
	count.add(1)
}

// remove takes out one call, which must be in the queue.
func (q *waitQueue) remove(c *call) {
	q.calls.remove(c)
	q.count.add(-1)
}

// moveToFront makes a call of the queue its first.
func (q *waitQueue) moveToFront(c *call) {
	var front callList
	q.calls.remove(c)
	front.push(c)
	q.calls.prepend(&front)
}

// take empties the queue and returns its calls, which are no longer counted.
func (q *waitQueue) take() callList {
	if q.calls.n > 0 {
		q.count.add(-q.calls.n)
	}
	return q.calls.take()
}

// extract moves the calls that match to a new queue, which the caller must empty. Both queues keep their
// order.
func (q *waitQueue) extract(match func(*call) bool) waitQueue {
	return waitQueue{calls: q.calls.extract(match), count: q.count}
}

// resume queues the calls for their turns. It does not run them, because the remaining calls would be
// lost if a turn ended the goroutine.
func (q *waitQueue) resume() {
	if calls := q.take(); calls.n > 0 {
		q.count.ready.append(&calls)
	}
}

// resumeFirst is like resume, but the calls run before those that were resumed earlier.
func (q *waitQueue) resumeFirst() {
	if calls := q.take(); calls.n > 0 {
		q.count.ready.prepend(&calls)
	}
}

// pin keeps g resident until each call of the queue has had its next turn; see call.release.
func (q *waitQueue) pin(g *grain) {
	for c := range q.all {
		c.grain = g
		g.extra.pins++
	}
}

// fail completes the calls with err. Calls that join the queue meanwhile stay in it.
func (q *waitQueue) fail(err error) {
	calls := q.take()
	for c := calls.pop(); c != nil; c = calls.pop() {
		c.complete(err)
	}
}

// handOver moves the calls to the end of another queue, whose calls have the given count.
func (q *waitQueue) handOver(count *waitCount, to *waitQueue) {
	calls := q.take()
	to.count = count
	count.add(calls.n)
	to.calls.append(&calls)
}
