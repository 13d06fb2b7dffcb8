package actors

import (
	"fmt"
	"log/slog"
	"runtime/debug"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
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
			err = s.guards.check(g, c.guard) // a stale token is a result, like a handler's refusal
		}
	}
	before := g.size()
	if err == nil {
		s.turnArg.Resume(resumed)
		changed, err = s.apply(g, c, c.command, c.reply)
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
		if c.guard != nil && err == nil {
			changed = s.guards.note(g, c.guard) || changed
		}
		identified = c.client != nil || c.idempotencyKey != ""
	}
	c.wrote = changed || identified || len(s.turnArg.Sent) > 0 || s.collections.written(g)
	behind := s.finishTurn(g, changed, before)
	if behind != nil && c.plain && !c.admitted && s.rt.mail.dispatcher.delayReply(behind, c) {
		return // a sender that has waited for nothing else waits for its receivers
	}
	s.gate.answer(g, flags, c, err)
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

// finishTurn applies the effects of a handler: it marks the grain dirty if the state has changed,
// updates the grain's collections, sends the handler's messages, and resumes the calls that the
// handler has woken. The last argument is the size that the state had before the turn. If a message
// joined a local queue that is backed up, finishTurn returns that queue.
func (s *shard) finishTurn(g *grain, changed bool, before int) (behind *localQueue) {
	if finished := s.turnArg.Finished; finished != nil {
		s.turnArg.Finished = nil
		finished()
	}
	if changed {
		s.gate.markChanged(g, before)
	}
	if g.is(listed) {
		s.indexes.finish(g)
	}
	if g.is(keeps) {
		s.collections.finish(g)
	}
	if g.is(mayHaveLocals) {
		s.locals.touch(g)
	}
	if len(s.turnArg.Sent) > 0 {
		behind = s.mail.send(g)
	}
	if len(s.woken) > 0 {
		s.waits.wakeUp(g)
	}
	return behind
}

// hasToWait reports whether err means that the call has no result yet. If so, hasToWait arranges
// for the call to get another turn.
func (s *shard) hasToWait(g *grain, c *call, err error, before int, changed, resumed bool) bool {
	switch waits := err.(type) {
	case *Parked:
		s.waits.parkedTurn(g, c, waits.Waiter, before, changed, resumed)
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

// apply runs the handler, and undoes the handler's changes if the handler fails. A nil command
// tells the state that its due time has passed. The turn with the nil command precedes the call's
// own turn. In a batch, c stands for the whole slice, its runner holds the command and the reply,
// and admitCommand has described the caller.
func (s *shard) apply(g *grain, c *call, command, reply proto.Message) (changed bool, err error) {
	if g.is(held) && !c.finished && !s.holds.servesRead(g, c) { // a finished call is a read from before the hold
		return s.holds.apply(g, c)
	}
	g.begin()
	returned, last := false, uint64(0)
	if g.kind.detaches {
		if s.turnArg.Entries = nil; g.is(keeps) {
			s.collections.begin(g, c)
		}
		s.meter.begin(g, c)
		last = s.turnArg.Outside.Last()
	}
	defer func() {
		if !returned && g.kind.detaches && !s.turnArg.Outside.Ended(last) {
			_ = recover()      // discard any panic of the detached handler
			panic(kind.Lost{}) //nolint:forbidigo // another goroutine runs the shard now: see mailbox.drive
		}
		if !returned {
			err = s.handlerFailed(g, c, recover())
			changed = false
		}
	}()
	s.turnArg.Enter(g.key)
	if r := c.runner; r != nil {
		changed, err = r.method.code.Apply(g.state, &s.turnArg, r.bound.body, &r.cmd.Reply)
	} else {
		s.turnArg.ReadOnly, s.turnArg.Info = c.readOnly, c.info
		if !c.plain || s.turnArg.Identity.Of != "" || s.turnArg.Ended != nil {
			s.introduce(c)
		}
		if c.finished && c.slow.broken != nil {
			returned = true
			s.collections.undo()
			return false, s.waits.slowFailed(g, c)
		}
		changed, err = g.state.Apply(&s.turnArg, command, reply)
	}
	if g.is(listed) && err == nil {
		err = s.indexes.compute(g, command, changed)
	}
	returned = true
	if err == kind.ErrMail && c.runner == nil { //nolint:errorlint // kinds return it bare
		return s.aboutGrain(g, c)
	}
	if err == nil && len(s.turnArg.Sent) > 0 {
		err = s.mail.refuseSend(g)
		if c.finished {
			s.mail.backdate(kind.Moment{Number: c.slow.number})
		}
	}
	if err != nil && c.finished {
		err = c.outcome(err) // must happen before the error is kept for retries
	}
	s.meter.end(err)
	if err != nil && !s.waits.mayPark(g, c, command, err) {
		s.undo(g)
		changed = false
	}
	return changed, err
}

// begin saves the information that shard.undo needs to restore the state.
func (g *grain) begin() {
	if g.kind.undoes {
		if u, ok := g.state.(Undoer); ok {
			u.Begin(g.kind.undo)
			return
		}
	}
	g.kind.undo.Assign(g.state)
}

// undo undoes the changes and the wake-ups of the last turn.
func (s *shard) undo(g *grain) {
	s.dropWoken()
	s.dropSent()
	s.collections.undo()
	s.indexes.undo()
	if g.kind.undoes {
		if u, ok := g.state.(Undoer); ok {
			u.Undo()
			return
		}
	}
	g.state.Assign(g.kind.undo)
}

// handlerFailed undoes a turn that panicked. The argument reason is nil if the handler called
// runtime.Goexit, which ends the runner's goroutine; in that case shard.panicked completes the
// call.
func (s *shard) handlerFailed(g *grain, c *call, reason any) error {
	s.undo(g)
	if c.trials.running { // after a Goexit, shard.interrupted completes the call
		return errTrialFailed
	}
	if reason == nil {
		s.mail.endTurn() // otherwise the next call would pass for a message from the same sender
	}
	return s.panicked(g, c, reason, debug.Stack())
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
	changed, err := s.apply(g, c, nil, c.reply)
	s.finishTurn(g, changed, before)
	if err != nil && !isNoAnswer(err) {
		err = failure.Wrap(err, failure.HandlerFailed, "cannot expire the grain's state: %v", err)
	}
	return err
}

// introduce passes the call's identity to the turn. If the call has a slow handler that has
// finished, introduce passes that handler too.
func (s *shard) introduce(c *call) {
	s.turnArg.Identity, s.turnArg.Ended = c.identify(), nil
	if c.finished {
		s.turnArg.Ended = c.slow.handler
	}
	s.transactions.introduce(&s.turnArg)
}

// dropSent discards the messages of a turn that is undone.
func (s *shard) dropSent() {
	if len(s.turnArg.Sent) > 0 {
		clear(s.turnArg.Sent)
		s.turnArg.Sent = s.turnArg.Sent[:0]
	}
}

// dropWoken discards the wake-ups of a turn that is undone.
func (s *shard) dropWoken() {
	clear(s.woken)
	s.woken = s.woken[:0]
}

// undoTurn undoes the changes of a call's handler. A transaction has made none yet when its result is stored.
func (s *shard) undoTurn(g *grain, c *call) {
	if c.steps == nil {
		s.undo(g)
	}
}

// panicked logs a handler's panic and returns the error for the call. The argument reason is nil if
// the handler ended its goroutine instead; in that case this function also completes the call.
func (s *shard) panicked(g *grain, c *call, reason any, stack []byte) error {
	s.counts.panics.Add(1)
	method := s.runningMethod(c)
	s.rt.log.Error("handler panicked",
		slog.String("kind", g.kind.kind.Name()), slog.String("method", method),
		slog.Any("shard", s.id), slog.Any("panic", reason), slog.String("stack", string(stack)))
	err := failure.New(failure.HandlerFailed, "the handler of %s failed; its change was undone", method)
	if s.turnArg.Message && reason != nil { // the error is stored with the message, and goes to no caller
		err = failure.New(failure.HandlerFailed, "%s; panic: %s", err.Message, record.ShortReason(fmt.Sprint(reason)))
	}
	s.meter.end(err)
	switch {
	case reason != nil:
	case c.runner != nil:
		s.current = nil
		s.abandonCommands(c, err)
	case c.steps != nil && s.rt.gathers(c.kindIndex):
		s.current = nil
		broken := failure.New(failure.OutcomeUnknown, "the handler of %s failed partway through a batch; some operations may have been applied", method)
		c.complete(broken)
		s.ownership.reload(broken) // discards all changes that are not durable
	default:
		s.transactions.abandon()
		s.current = nil
		c.complete(err)
	}
	return err
}
