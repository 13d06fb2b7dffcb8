package actors

import (
	"fmt"
	"log/slog"
	"runtime/debug"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/security/permit"
)

// checkedTurn is like turn, but first asks for the admission of an operation. A work asks in its own turn.
func (s *shard) checkedTurn(g *grain, c *call) {
	var result admissionResult
	if c.work == nil {
		result = s.admission.decide(&admissionRequest{at: atOperation, grain: g, call: c, resent: c.info.IsResent()})
	}
	if result.wait {
		return
	}
	if c.finished {
		s.crashes.Resume(&c.slow.mark)
		s.gate.noteUnrepeatable()
	}
	s.turn(g, c, result.refusal)
	s.crashes.End()
}

// turn runs one call on a loaded grain. The package comment describes the stages. If admission has refused the
// call, that refusal replaces the handler's result, but a retry still gets its stored result.
func (s *shard) turn(g *grain, c *call, refusal error) {
	c.epoch = s.ownership.epoch()
	err := s.expire(g, c)
	switch {
	case err == nil:
		err = refusal
	case s.hasToWait(g, c, err, 0, false, false):
		return
	case c.work != nil || c.idempotencyKey == "": // otherwise a retry still gets its stored result
		c.complete(err)
		return
	}
	var resumed, last, changed bool
	if !c.plain {
		var ended bool
		if c.parked() {
			resumed, last, ended = s.waits.resumeWaiter(g, c)
		}
		if ended || !s.needsHandler(g, c) {
			return
		}
		if c.info.FromGrain() && c.idempotencyKey == "" && err == nil { // needsHandler has checked a call with a key
			err = s.tasks.checkCallers(g, c)
		}
		if c.guard != nil && err == nil {
			err = s.guards.blameToken(s.effects.guard(s, g, c.guard))
		}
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
	final := false // the turn must not run again, even if it has changed nothing
	if !c.plain {
		if c.finished {
			s.waits.leaveSlow(c.slow)
		}
		if last && err != nil {
			s.waits.cancel(g, c) // remove the call's entry from the state, because no other call waits under the same name
		}
		changed, err = s.keepResult(g, c, changed, err)
		if c.numbered {
			flags = c.client.flags
		}
		final = c.hasKept(err) || (c.finished && (c.client != nil || c.idempotencyKey != ""))
		if c.finished && (err == nil || (c.hasKept(err) && isKept(err))) && s.dedup.endIntents(g, &c.slow.intents) {
			final = true
		}
	}
	c.wrote = changed || final || s.effects.writes()
	behind := s.effects.apply(s, g, changed, before)
	if !c.plain && c.wrote && s.isSwitch(c) {
		s.gate.useReserve()
	}
	if behind != nil && c.plain && !c.accepted && s.rt.mail.dispatcher.delayReply(behind, c) {
		return // a sender that has waited for nothing else waits for its receivers
	}
	s.gate.answer(g, flags, c, err)
}

// needsHandler reports whether c is an operation that has no result yet and may run. It deals
// with all other calls itself.
func (s *shard) needsHandler(g *grain, c *call) bool {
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
	if err != nil && !s.hasToWait(g, c, err, 0, false, false) {
		s.gate.answer(g, 0, c, err) // not kept under the idempotency key, which a later attempt may use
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

// hasKept reports whether keepResult has stored the result of a call's turn. Otherwise a turn without
// changes needs no commit, and is answered like a read.
func (c *call) hasKept(err error) bool { return c.numbered || (c.idempotencyKey != "" && isKept(err)) }

// unencodedReply returns the error for a turn that was undone because its reply cannot be encoded.
func unencodedReply(cause error) error {
	return failure.Wrap(cause, failure.HandlerFailed, "cannot encode the reply; the change was undone")
}

// hasToWait reports whether err means that the call has no result yet. If so, hasToWait arranges
// for the call to get another turn.
func (s *shard) hasToWait(g *grain, c *call, err error, before int, changed, resumed bool) bool {
	switch stopOf(err) {
	case parks:
		wait, _ := err.(*Parked)
		s.waits.parkedTurn(g, c, wait, before, changed, resumed)
	case runsSlow, runsQuery, lacksEntry:
		s.waits.beginSlow(g, c, slowOf(err), nil)
	case lacksInbox:
		s.mail.awaitInbox(g, c)
	case hasResult, lacksRoom, needsSingle: // only a message lacks room, and c is a single operation
		return false
	}
	return true
}

// undoTurn undoes the effects of a call's handler. A transaction undoes its steps itself.
func (s *shard) undoTurn(g *grain, c *call) {
	if c.steps == nil {
		s.effects.undo(g)
	}
}

// The following code runs a handler on the shard, for all drivers, and deals with one that panics.

// runHandler runs the handler, and undoes its effects if it fails. Otherwise the caller must apply, undo
// or encode them. A nil command tells the state that its due time has passed. The turn with the nil command
// precedes the call's own turn. In a batch, c stands for the whole slice, its runner has the command and
// the reply, and acceptCommand has described the caller.
func (s *shard) runHandler(g *grain, c *call, command, reply proto.Message) (changed bool, err error) {
	if g.is(held) && !c.finished && !s.holds.servesRead(g, c) { // a finished call is a read from before the hold
		return s.holds.answerForHeld(g, c)
	}
	if g.kind.userCode && s.checksActive() {
		trace, err := s.admitUserCode(g, c, command)
		if err != nil {
			return false, err
		}
		if trace != nil {
			return s.suspects.runTraced(trace, g, c, command, reply)
		}
	}
	s.effects.begin(g)
	returned, last := false, uint64(0)
	if g.kind.userCode {
		if g.is(hasCollections) && !s.effects.hasEntries() {
			s.effects.useEntries(s.collections.begin(g, c))
		}
		if g.kind.unstored {
			s.residents.mayChangeUnstored(g, c)
		}
		s.meter.begin(g, c)
		last = s.turnArg.Outside.Last()
	}
	defer func() {
		if !returned && g.kind.userCode && !s.turnArg.Outside.Ended(last) {
			_ = recover() // discard any panic of the detached handler
			s.detachedHandlerEnded(last)
			panic(kind.Lost{}) //nolint:forbidigo // another goroutine runs the shard now: see mailbox.drive
		}
		if !returned {
			err = s.handlerFailed(g, c, recover())
			changed = false
		}
	}()
	s.turnArg.Enter(g.key)
	if r := c.runner; r != nil {
		s.turnArg.Request = r.bound.request
		changed, err = r.method.code.Apply(g.state, &s.turnArg, r.bound.body, &r.cmd.Reply)
		if s.indexes.maintains(g) && err == nil {
			err = s.effects.list(g, nil, changed)
		}
	} else {
		s.turnArg.ReadOnly = c.readOnly
		s.turnArg.Info = c.info
		s.turnArg.Request = c.request
		if !c.plain || s.turnArg.Identity.Of != "" || s.turnArg.Ended != nil {
			s.introduce(c)
		}
		if c.finished && c.slow.broken != nil {
			returned = true
			s.effects.discard()
			return false, s.waits.slowFailed(g, c)
		}
		changed, err = s.effects.run(g, command, reply, s.indexes.maintains(g))
	}
	returned = true
	if err == kind.ErrMail && c.runner == nil { //nolint:errorlint // kinds return it bare
		changed, err = s.aboutGrain(g, c)
	}
	if err == nil && len(s.turnArg.Sent) > 0 {
		err = s.mail.refuseSend(g, &s.turnArg, c)
		if c.finished {
			s.effects.backdate(kind.Moment{Number: c.slow.number})
		}
	}
	if err != nil && c.finished {
		err = c.outcome(err) // must happen before the error is kept for retries
	}
	s.meter.end(err)
	if err != nil && !s.waits.mayPark(g, c, command, err) {
		s.effects.undo(g)
		changed = false
	}
	return changed, err
}

// admitUserCode returns an error if runHandler must not call a user-defined kind. Otherwise it returns the trace
// under which the kind must run, or nil.
func (s *shard) admitUserCode(g *grain, c *call, command proto.Message) (*crashes.Trace, error) {
	if s.suspects.entersTrace() {
		return nil, nil
	}
	result := s.admission.decide(&admissionRequest{at: atUserCode, grain: g, call: c, command: command})
	if result.refusal != nil {
		return nil, result.refusal
	}
	return s.suspects.trace(g, c, command, s.mail.current()), nil
}

// introduce passes the call's identity to the turn. If the call has a slow handler that has
// finished, introduce passes that handler too.
func (s *shard) introduce(c *call) {
	s.turnArg.Identity = c.identify()
	s.turnArg.MayWait = c.work == nil && c.steps == nil
	if c.info.HasPermit() && c.parking.since == 0 {
		c.parking.since = s.now() - permit.Waited(c.info)
	}
	s.turnArg.WaitingSince = c.parking.since
	s.turnArg.Ended = nil
	if c.finished {
		s.turnArg.Ended = c.slow.handler
	}
	s.transactions.introduce(&s.turnArg)
}

// handlerFailed undoes a turn that panicked. The argument reason is nil if the handler called
// runtime.Goexit, which ends the runner's goroutine; in that case shard.panicked completes the
// call.
func (s *shard) handlerFailed(g *grain, c *call, reason any) error {
	s.effects.undo(g)
	if c.dryRuns.running { // after a Goexit, shard.interrupted completes the call
		return errDryRunFailed
	}
	if reason == nil {
		s.mail.abandonTurn(g, c)
	}
	return s.panicked(g, c, reason, debug.Stack())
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
	if reason != nil {
		return err
	}
	s.current = nil
	s.crashes.End()
	switch {
	case c.runner != nil:
		s.abandonCommands(c, err)
	case c.steps != nil && s.rt.kinds.gathers(c.kindIndex):
		broken := failure.New(failure.OutcomeUnknown,
			"the handler of %s failed partway through a batch; some operations may have been applied", method)
		c.complete(broken)
		s.ownership.reload(broken) // discards all changes that are not durable
	default:
		s.transactions.abandon()
		c.complete(err)
	}
	return err
}
