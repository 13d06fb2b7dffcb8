package client

import "time"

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

// restorePatience gives a blocking write its whole patience back if its latest try was a healthy wait. A shorter try
// costs no patience if it was interrupted, for example because its node has gone away.
func (e *engine) restorePatience(c *call, now time.Time, interrupted bool) {
	if !c.waits || !c.method.Write || c.state != commandSent {
		return
	}
	switch {
	case now.Sub(c.sentAt) >= healthyWait:
		c.extendPatience(now.Add(e.options.Patience))
	case interrupted:
		left := min(e.options.Patience, c.retryDeadline().Sub(c.sentAt))
		c.extendPatience(now.Add(left))
	}
}

// awaitsFirstNumber reports whether a blocking write has a session, and has not been sent for lack of a number.
func (e *engine) awaitsFirstNumber(c *call) bool {
	return c.waits && c.sentAt.IsZero() && c.state == commandNeedsNumber && e.sessions[e.shard(c.command)].state == sessionOpen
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
		if e.awaitsFirstNumber(c) {
			c.extendPatience(e.reachedAt.Add(e.options.Patience))
		}
		if now.Before(c.retryDeadline()) {
			return nil
		}
		return unreached(c, e.dialErr)
	})
}
