package actors

import "google.golang.org/protobuf/proto"

// This file has the events of a call; see lifecycle.go.

// markedTurn replaces shard.turn for a call whose handler may have crashed a node, or has run with a mark. A
// stored result is always returned.
func (s *shard) markedTurn(g *grain, c *call) {
	if c.finished {
		s.crashes.Resume(&c.slow.mark)
	} else if c.work == nil && (c.idempotencyKey == "" || !s.dedup.hasResult(g, c)) && !s.suspects.admit(g, c, c.info.IsResent()) {
		return
	}
	s.turn(g, c)
	s.crashes.End()
}

// admitUserCode returns an error if a turn of a user-defined kind must not begin, in a shard that is wary of hangs.
func (s *shard) admitUserCode(g *grain, c *call) error { return s.screen.admit(g, c) }

// intercept reports whether a feature has queued or failed a call that is about to run the user's handlers.
func (s *shard) intercept(c *call) bool {
	return (c.admitted || s.rt.overload.Active()) && processorHost{s.activation}.intercept(c)
}

// proceed lets the result of a turn take effect, once the state that the turn saw is durable and the
// shard is known to have been its owner. The result is a reply, or a slow handler that may now start.
func (c *call) proceed(result error) {
	if handler, slow := result.(*slowCall); slow {
		handler.start()
		return
	}
	c.complete(result)
}

// complete delivers the call's result to its caller, which may reuse the call immediately.
func (c *call) complete(err error) {
	if !c.plain {
		if len(c.slices) > 0 {
			c.completeSlices(err)
			return
		}
		if len(c.pins) > 0 {
			c.unpin()
		}
		if c.txn != nil {
			c.txn.abort()
		}
		if c.parked() {
			c.leaveGroup()
		}
		if c.parking.woken {
			c.passOn()
		}
		if c.slow != nil {
			c.slow.shard.waits.leaveSlow(c.slow)
		}
		if c.commitSpan.Started() {
			c.endCommitSpan(err)
		}
		if len(c.results) > 0 {
			c.releaseResults()
		}
		if err != nil && (c.slow != nil || c.wroteOthers || c.identity.Of != "") {
			err = c.outcome(err)
		}
	}
	if c.began != 0 {
		c.pool.activity.measured(c)
	}
	if err != nil {
		c.pool.activity.Fail(err)
		if c.work == nil && c.reply != nil {
			// The operation may be submitted again, and handlers expect an empty reply.
			proto.Reset(c.reply)
		}
	}
	if done := c.done; done != nil {
		epoch := c.epoch
		c.recycle()
		done.Completed(epoch, err)
		return
	}
	c.err = err
	switch c.state.Swap(slotAnswered) {
	case slotBlocked:
		c.wake <- struct{}{}
	case slotAbandoned:
		c.recycle()
	default:
	}
}

// repeatable reports whether a call has had all its effects in one turn, so that it can run again once that turn
// has been rolled back. The slices of batches decide that for themselves; see commandSlice.fail.
func (c *call) repeatable() bool {
	independent := c.steps != nil && c.txn == nil // an import may have used up the chunks of earlier calls
	asked := c.work == nil || c.needs&needsRepeat != 0
	return asked && len(c.slices) == 0 && c.slow == nil && !independent
}

// rewind resets a call's reply so that the call can run again.
func (c *call) rewind(r *Runtime) {
	if c.reply != nil {
		proto.Reset(c.reply)
	}
	if c.steps != nil {
		c.steps, _ = r.compose(r.kinds[c.kindIndex].composer, c.key, c.command, c.reply) // cannot fail, since compose succeeded for this command before
	}
}
