package client

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/values/codec"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A call without a deadline is retried for Options.Patience. A blocking write may wait for much longer although nothing is
// wrong, either at a node or for a number. That time must not use up its patience. The time between its tries
// does count, so the retries end if no node takes the call.

// healthyWait is longer than a node keeps a call that it cannot serve.
const healthyWait = time.Minute

// retryDeadline returns the time after which the call is not retried.
func (c *call) retryDeadline() time.Time {
	if c.retryUntil.IsZero() {
		return c.of.retryUntil
	}
	return c.retryUntil
}

// extendPatience postpones the call's retry deadline, unless its caller has set a deadline.
func (c *call) extendPatience(until time.Time) {
	if c.of.deadline.IsZero() && until.After(c.retryDeadline()) {
		c.retryUntil = until
	}
}

// restorePatience gives a blocking write back the time of a try that was interrupted, for example because its node has gone
// away. After a healthy wait, the call has its whole patience again.
func (e *engine) restorePatience(c *call, now time.Time) {
	if !c.waits || !c.method.Write || c.state != commandSent {
		return
	}
	left := e.options.Patience
	if now.Sub(c.sentAt) < healthyWait {
		left = min(left, c.retryDeadline().Sub(c.sentAt))
	}
	c.extendPatience(now.Add(left))
}

// excuseWaitForNumber lets the patience of a blocking write begin when a node was last reached, if the write has a session
// and has never been sent for lack of a number.
func (e *engine) excuseWaitForNumber(c *call) {
	if !c.waits || !c.sentAt.IsZero() || c.state != commandNeedsNumber || e.sessions[e.shard(c.command)].state != sessionOpen {
		return
	}
	if e.hasOtherNode() {
		e.reachedAt = time.Now()
	}
	c.extendPatience(e.reachedAt.Add(e.options.Patience))
}

// request returns the encoded request for the call's next try. A request for a lock that is sent again waits only for the
// rest of its time.
func (c *call) request() []byte {
	encoded := c.of.message(c.command)
	if c.method != handles.LockAcquire || !c.waits || !c.numbered || c.tries < 2 {
		return encoded
	}
	q := new(quernv1.LockServiceAcquireRequest)
	if codec.Unmarshal(encoded, q) != nil {
		return encoded
	}
	// A request that does not wait would leave its owner in the queue.
	q.Wait = durationpb.New(max(q.GetWait().AsDuration()-c.sentAt.Sub(c.firstSentAt), time.Millisecond))
	shortened, err := codec.Append(nil, q)
	if err != nil {
		return encoded
	}
	return shortened
}

// expireWaiting fails the waiting calls whose retry deadline has passed, if no stream is usable.
func (e *engine) expireWaiting() {
	e.mu.Lock()
	defer e.mu.Unlock()
	now := time.Now()
	if e.hasOtherNode() {
		e.reachedAt = now
		return
	}
	e.failWaiting(func(c *call) error {
		e.excuseWaitForNumber(c)
		if now.Before(c.retryDeadline()) {
			return nil
		}
		return unreached(c, e.dialErr)
	})
}
