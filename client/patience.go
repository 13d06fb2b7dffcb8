package client

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A call without a deadline is retried for Options.Patience, so that it fails if no node serves it. A blocking write may
// wait for much longer although nothing is wrong. If that time counted, the first hiccup after a long wait would end the
// call, often at the very moment at which it is served. So a call that has waited is treated like one that has just arrived:
// it has its whole patience again. A caller's own deadline is never extended.
//
// A call waits in two places. While it is queued in the client (see overflow.go), its patience is renewed for as long as the session is
// open and a node is usable. While it is parked at a node, the client hears nothing, and can only judge by how the try ends:
//
//   - A try that was shorter than minParked has not waited. Otherwise a node that drops every call would keep it alive.
//   - A node that stops, loses the connection or the session, or becomes read-only does not hold a call back first. So a
//     longer try that ends in that way was parked.
//   - A node can also hold a call that it cannot serve, for example while the shard has no owner. It gives up before
//     healthyWait, so a try that lasted longer was parked too.
//   - Any other try may or may not have been parked, and gets the benefit of the doubt maxDoubts times. OVERLOADED is
//     always doubtful: on a full disk, each try of a call can wait for its timeout, only to have its result refused.
//
// A try that was cut off without a refusal costs no patience, even if it earns none. The pauses between tries always count.
//
// The time that a request for a lock may wait is never renewed. It runs from the call, wherever the request spends it.

const (
	minParked   = time.Second
	healthyWait = time.Minute
	maxDoubts   = 3
	// waitSlack is the delay up to which a request for a lock is not encoded again.
	waitSlack = 10 * time.Millisecond
)

// retryDeadline returns the time after which the call is not retried.
func (c *call) retryDeadline() time.Time {
	if c.retryUntil.IsZero() {
		return c.of.retryUntil
	}
	return c.retryUntil
}

// extendPatience postpones the call's retry deadline, unless its caller has set a deadline. A query is never retried here.
func (c *call) extendPatience(until time.Time) {
	if c.of.deadline.IsZero() && c.method.Kind != invoke.KindKey && until.After(c.retryDeadline()) {
		c.retryUntil = until
	}
}

// renewPatience lets the patience of a call begin at the given time, unless retries are turned off.
func (e *engine) renewPatience(c *call, from time.Time) {
	if e.options.Patience > 0 {
		c.extendPatience(from.Add(e.options.Patience))
	}
}

// restorePatience renews the patience of a blocking write whose try has waited. The reason tells how the try has ended,
// and is UNREACHABLE for a broken connection.
func (e *engine) restorePatience(c *call, reason failure.Reason, now time.Time) {
	if !c.blocks() || !c.method.Write || c.state != commandSent {
		return
	}
	took := now.Sub(c.sentAt)
	interrupted := reason == failure.Unreachable || reason == failure.Stopping || reason == failure.SessionExpired || reason == failure.ReadOnly
	proven := interrupted || (took >= healthyWait && reason != failure.Overloaded)
	switch {
	case took >= minParked && proven:
		c.doubts = 0
		e.renewPatience(c, now)
	case took >= minParked && c.doubts < maxDoubts:
		c.doubts++
		e.renewPatience(c, now)
	case interrupted, reason == failure.OutcomeUnknown:
		c.extendPatience(now.Add(min(e.options.Patience, c.retryDeadline().Sub(c.sentAt))))
	}
}

// lockRequest decodes the request of a call that asks for a lock. It returns nil for any other call.
func (c *call) lockRequest() *quernv1.LockServiceAcquireRequest {
	if c.method != invoke.LockAcquire {
		return nil
	}
	q := new(quernv1.LockServiceAcquireRequest)
	if codec.Unmarshal(c.of.message(c.command), q) != nil {
		return nil
	}
	return q
}

// request returns the encoded request for the call's next try. A request for a lock waits only for the rest of its time,
// and a probe not at all. A request with an idempotency key must not change.
func (c *call) request() []byte {
	encoded := c.of.message(c.command)
	spent := c.sentAt.Sub(c.began)
	if !c.blocks() || !c.numbered || (!c.probing && spent <= waitSlack) {
		return encoded
	}
	q := c.lockRequest()
	if q == nil {
		return encoded
	}
	if c.probing {
		q.Wait = nil
	} else { // without any wait, the request would get another sequence, and leave its owner in the queue
		q.Wait = durationpb.New(max(q.GetWait().AsDuration()-spent, time.Millisecond))
	}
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
	if e.hasOtherNode() {
		return
	}
	now := time.Now()
	e.failWaiting(func(c *call) error {
		if now.Before(c.retryDeadline()) {
			return nil
		}
		return unreached(c, e.dialErr)
	})
}
