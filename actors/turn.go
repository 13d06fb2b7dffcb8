package actors

import (
	"cmp"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// turn runs one call on a loaded grain. The package comment describes the stages.
func (s *shard) turn(g *grain, c *call) {
	c.epoch = s.ownership.epoch()
	err := s.expire(g, c)
	if err != nil {
		c.complete(err)
		return
	}
	var resumed, last, changed bool
	if !c.plain {
		var ended bool
		if c.parked() {
			resumed, last, ended = s.waits.resumeWaiter(g, c)
		}
		if ended || !s.admitOperation(g, c) {
			return
		}
		if c.guard != nil {
			err = s.effects.guard(s, g, c.guard) // a stale token is a result, like a handler's refusal
		}
	}
	if s.readOnly {
		err = cmp.Or(s.refuseWrite(g, c), err)
	}
	before := g.size()
	if err == nil {
		s.turnArg.Resume(resumed)
		changed, err = s.runHandler(g, c, c.command, c.reply)
		s.turnArg.Resume(false)
	}
	if err != nil && s.hasToWait(g, c, err, before, changed, resumed) {
		return
	}
	var flags grainFlags
	identified := false
	if !c.plain {
		if c.finished {
			s.waits.leaveSlow(c.slow)
		}
		if last && err != nil {
			s.waits.cancel(g, c) // remove the call's entry from the state, because no other call waits under the same name
		}
		changed, err = s.keepResult(g, c, changed, err)
		if c.client != nil {
			flags = c.client.flags
		}
		identified = c.client != nil || c.idempotencyKey != ""
	}
	c.wrote = changed || identified || s.effects.writes()
	behind := s.effects.apply(s, g, changed, before)
	if behind != nil && c.plain && !c.admitted && s.rt.mail.dispatcher.delayReply(behind, c) {
		return // a sender that has waited for nothing else waits for its receivers
	}
	s.gate.answer(g, flags, c, err)
}

// refuseWrite returns the error for an operation in a read-only shard, or nil if the operation may run.
// The commands and the HTTP routes send even a method that only reads as a write.
func (s *shard) refuseWrite(g *grain, c *call) error {
	if _, visit := c.command.(*kind.Visit); visit || c.readOnly {
		return nil
	}
	k, declares := g.kind.kind.(kind.Reader)
	q, names := c.command.(interface{ GetMethod() string })
	if declares && names && k.Reads(q.GetMethod()) {
		return nil
	}
	return s.errReadOnly
}

// admitOperation reports whether c is an operation that has no result yet and may run. It deals
// with all other calls itself.
func (s *shard) admitOperation(g *grain, c *call) bool {
	switch {
	case c.work != nil:
		c.work.turn(s, g, c)
		return false
	case c.idempotencyKey == "":
		return true
	case s.dedup.answerRepeat(g, c):
		return false
	}
	err := s.tasks.checkCallers(g, c)
	if err != nil { // not kept under the idempotency key, which a later attempt may use
		s.gate.answer(g, 0, c, err)
	}
	return err == nil
}

// keepResult stores the result of a call in its session, or in g under its idempotency key. It
// returns changed and err as they are, unless the result cannot be stored.
func (s *shard) keepResult(g *grain, c *call, changed bool, err error) (bool, error) {
	if c.client != nil {
		return s.sessions.keepResult(g, c, changed, err)
	}
	if c.idempotencyKey != "" {
		return s.dedup.keepAnswer(g, c, changed, err)
	}
	return changed, err
}

// unencodedReply returns the error for a turn that was undone because its reply cannot be encoded.
func unencodedReply(cause error) error {
	return failure.Wrap(cause, failure.HandlerFailed, "cannot encode the reply; the change was undone")
}

// hasToWait reports whether err means that the call has no result yet. If so, hasToWait arranges
// for the call to get another turn.
func (s *shard) hasToWait(g *grain, c *call, err error, before int, changed, resumed bool) bool {
	switch waits := err.(type) {
	case *Parked:
		s.waits.parkedTurn(g, c, waits, before, changed, resumed)
	case kind.Slow:
		s.waits.beginSlow(g, c, waits, openedMessage{})
	default:
		if err != errInboxUnread { //nolint:errorlint // as above
			return false
		}
		s.mail.awaitInbox(g, c)
	}
	return true
}

// expire runs the turn in which a state expires after its due time has passed, before any call sees
// the state. If expire fails, the call must not run, because the call would see an expired state.
func (s *shard) expire(g *grain, c *call) error {
	due := g.state.Due()
	if due == 0 || due > s.now() || g.is(held) {
		return nil
	}
	if ses := g.session(); ses != nil {
		waits := c.parked() && c.session.ID == g.key
		if waits || (g.extra != nil && g.extra.pins > 0) { // the session has calls that are waiting or were just resumed
			ses.Expires = s.now() + sessionKept
			s.gate.markDirty(g)
			return nil
		}
		s.sessions.endSession(g)
		return nil
	}
	before := g.size()
	changed, err := s.runHandler(g, c, nil, c.reply)
	s.effects.apply(s, g, changed, before)
	if err != nil && !isNoAnswer(err) {
		err = failure.Wrap(err, failure.HandlerFailed, "cannot expire the grain's state: %v", err)
	}
	return err
}

// undoTurn undoes the effects of a call's handler. A transaction has adopted none yet when its result is stored.
func (s *shard) undoTurn(g *grain, c *call) {
	if c.steps == nil {
		s.effects.undo(g)
	}
}
