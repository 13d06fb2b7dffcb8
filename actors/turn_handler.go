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

// This file runs a handler on the shard, for all drivers, and deals with one that panics.

// runHandler runs the handler, and undoes its effects if it fails. Otherwise the caller must apply, undo
// or encode them. A nil command tells the state that its due time has passed. The turn with the nil command
// precedes the call's own turn. In a batch, c stands for the whole slice, its runner has the command and
// the reply, and admitCommand has described the caller.
func (s *shard) runHandler(g *grain, c *call, command, reply proto.Message) (changed bool, err error) {
	if g.kind.detaches && s.crashes.Active() {
		if trace, err := s.suspects.beforeHandler(g, c, command); err != nil {
			return false, err
		} else if trace != nil {
			return s.suspects.runTraced(trace, g, c, command, reply)
		}
	}
	if g.is(held) && !c.finished && !s.holds.servesRead(g, c) { // a finished call is a read from before the hold
		return s.holds.answerForHeld(g, c)
	}
	if s.wary && g.kind.detaches {
		if err := s.admitUserCode(g, c); err != nil {
			return false, err
		}
	}
	s.effects.begin(g)
	returned, last := false, uint64(0)
	if g.kind.detaches {
		if g.is(keeps) && !s.effects.hasEntries() {
			s.effects.useEntries(s.collections.begin(g, c))
		}
		s.meter.begin(g, c)
		last = s.turnArg.Outside.Last()
	}
	defer func() {
		if !returned && g.kind.detaches && !s.turnArg.Outside.Ended(last) {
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
		changed, err = r.method.code.Apply(g.state, &s.turnArg, r.bound.body, &r.cmd.Reply)
		if s.indexes.maintains(g) && err == nil {
			err = s.effects.list(g, nil, changed)
		}
	} else {
		s.turnArg.ReadOnly = c.readOnly
		s.turnArg.Info = c.info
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
		err = s.mail.refuseSend(g, &s.turnArg)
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

// introduce passes the call's identity to the turn. If the call has a slow handler that has
// finished, introduce passes that handler too.
func (s *shard) introduce(c *call) {
	s.turnArg.Identity = c.identify()
	s.turnArg.MayWait = c.work == nil && c.steps == nil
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
	if c.trials.running { // after a Goexit, shard.interrupted completes the call
		return errTrialFailed
	}
	if reason == nil {
		s.mail.endTurn() // otherwise the next call would pass for a message from the same sender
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
