package actors

import (
	"encoding/json"
	"time"

	"github.com/quern-io/quern/actors/internal/isolation/blocks"
	"github.com/quern-io/quern/actors/internal/isolation/hangs"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file deals with the messages whose handlers hang, or may not run; see screen.go.

// lastWithheldRetry is the longest delay between the tries of a message that is blocked.
const lastWithheldRetry = 30 * time.Second

// isWithheld reports whether err means that the screen has refused a handler.
func isWithheld(err error) bool {
	e, ok := err.(*failure.Error)
	return ok && e.Cause == kind.ErrWithheld //nolint:errorlint // a handler's own error may wrap that of another grain
}

// isBlocked reports whether the last try of the message has met an operator's block.
func (msg *message) isBlocked() bool { return blocks.Caused(msg.GetFailure()) }

// withhold schedules the next try of a message whose handler was not allowed to run. Such tries count as
// failures only until the message is listed as stuck, so they never let later messages overtake it. The delay
// grows with the message's age instead, because each try costs a write.
func (ml *mail) withhold(g *grain, msg *message, why *failure.Error) {
	now := ml.shard.now()
	if msg.GetFailures() > record.KeepsFailing {
		msg.Failures--
	}
	delay := min(max((now-msg.firstDue())/4, time.Second.Milliseconds()), lastWithheldRetry.Milliseconds())
	msg.NextAtMs = now + max(delay, why.RetryAfter.Milliseconds()+1)
	msg.Failure = record.FailureText(why)
	ml.markChanged(g, msg)
}

// taskIsBlocked reports whether an operator has blocked a task, and notes that in its message.
func (ml *mail) taskIsBlocked(g *grain, msg *message) bool {
	s := ml.shard
	err := s.activation.refuseBlocked(hangs.Handler{Kind: g.kind.kind.Name(), Method: msg.handler()}, g.key)
	if err != nil {
		msg.Failure = record.FailureText(err)
	}
	return err != nil
}

// abandonTurn ends the turn of a handler that the shard has detached from g. If the handler had a message,
// that message has failed.
func (ml *mail) abandonTurn(g *grain, c *call) {
	msg := ml.handling
	ml.endTurn()
	if msg == nil || g == nil {
		return
	}
	err := failure.New(failure.HandlerFailed, "its handler did not return")
	if c.finished {
		ml.endSlowRun(g, c, err)
	} else {
		ml.endRun(g, g.inbox(), msg, err)
	}
	ml.scheduleNext(g, g.inbox(), c)
}

// dropsAtOnce reports whether c drops a message of a busy grain, and need not wait for the running handler,
// which may never return. If that handler belongs to the same message, dropsAtOnce abandons it.
func (ml *mail) dropsAtOnce(g *grain, c *call) bool {
	command, _ := c.command.(*quernv1.GrainCommand)
	if command.GetMethod() != handles.GrainDrop {
		return false
	}
	r := g.extra.slow
	var id string
	if r.of.message == nil || json.Unmarshal(command.GetRequest(), &id) != nil || g.inbox().find(id) != r.of.message {
		return true
	}
	if r.state.Load() != slowRuns || !r.takeBack() { // the handler has yet to start, or has just ended
		return false
	}
	r.call.complete(nil)
	return true
}
