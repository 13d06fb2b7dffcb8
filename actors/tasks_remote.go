package actors

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file is the owner's side of tasks_away.go. The owner adopts an attempt that an earlier activation has started as soon
// as it meets it: in the queue, in a report, in a write, or in a cancellation. The adopted attempt is "remote". It has no slot
// and no goroutine here, but is fenced, canceled and finished like any other. If its reports stop, it counts as interrupted.
//
// The task's record decides what may be adopted, and only the commit that stores an end clears its runner. So no end is
// stored twice, however often it is reported, and to however many owners.

const (
	// silenceTimeout is how long an owner waits for a report. By then, the runner has interrupted the attempt.
	silenceTimeout = awayTimeout + reportEvery
	// goneTimeout replaces it for a runner that the cluster believes to be dead.
	goneTimeout = 3 * reportEvery
	// strayTimeout is how long a runner takes to learn that its attempt is canceled, and to abandon it.
	strayTimeout = reportEvery + slowGrace
)

// remoteRun is what an owner knows about an attempt that it has adopted.
type remoteRun struct {
	runner []byte
	heard  time.Time
	ended  chan struct{} // see drop
}

// drop closes r.ended when the shard drops the attempt. If that is still running, the activation has ended, and no
// further report will arrive. But an attempt that waits for it may go on after a move.
func (r *remoteRun) drop(isRunning bool) {
	if isRunning {
		time.AfterFunc(strayTimeout, func() { close(r.ended) })
	} else {
		close(r.ended)
	}
}

// adopt returns the attempt that a task's record names, or nil if there is none or it cannot be running. The task must have no
// attempt beyond the stage attemptLoading. The argument heard is true if the attempt has just shown that it is alive.
func (ts *tasks) adopt(g *grain, msg *message, heard bool) *taskAttempt {
	s, state := ts.shard, msg.GetTask()
	switch runner := state.GetRunner(); {
	case len(runner) == 0 || s.rt.cfg.Runners == nil:
		return nil
	case bytes.Equal(runner, s.rt.cfg.Incarnation[:]):
		if !s.rt.away.has(attemptID{s.id, state.GetTicket(), state.GetAttempt()}) {
			return nil
		}
	case !heard && !s.rt.cfg.Runners.IsRunning(runner):
		return nil
	}
	if loading := ts.attempts[state.GetTicket()]; loading != nil {
		ts.forget(loading)
	}
	a := &taskAttempt{activation: s.activation, kindIndex: s.rt.catalog.StoredIndex(g.kind.kind.Name()), stage: attemptRunning, inbox: g.inbox()}
	a.remote = &remoteRun{runner: state.GetRunner(), heard: time.Now(), ended: make(chan struct{})}
	a.run.Key, a.run.Ticket = g.key, state.GetTicket()
	a.run.Attempt = state.GetAttempt()
	a.canceled, a.halted = state.GetCanceled(), state.GetCanceled()
	a.intents.init(s, a.kindIndex, g.key, false)
	a.intents.attempt = a
	ts.list(a)
	ts.pin(g)
	ts.sweepAt(s.now() + taskRetry)
	return a
}

// attemptOf returns the attempt of a queued task, or nil if it has none that has been claimed.
func (ts *tasks) attemptOf(g *grain, msg *message) *taskAttempt {
	if ticket := msg.GetTask().GetTicket(); ts.running(ticket) {
		return ts.attempts[ticket]
	}
	return ts.adopt(g, msg, false)
}

// heardFrom returns the attempt with the given ticket and number, which has made a call to its grain. It returns nil if that
// attempt is not current, and errInboxUnread if only the grain's inbox can tell.
func (ts *tasks) heardFrom(g *grain, ticket uint64, number uint32) (*taskAttempt, error) {
	switch ib := g.inbox(); {
	case ts.running(ticket):
		if a := ts.attempts[ticket]; a.run.Attempt == number {
			return a, nil
		}
	case ts.shard.rt.cfg.Runners == nil:
	case ib == nil || !ib.read:
		return nil, errInboxUnread
	default:
		if msg := ib.queuedTask(ticket); msg != nil && msg.GetTask().GetAttempt() == number {
			return ts.adopt(g, msg, true), nil
		}
	}
	return nil, nil
}

// checkRunner ends a remote attempt whose reports have stopped.
func (ts *tasks) checkRunner(a *taskAttempt, now int64) {
	silence := time.Since(a.remote.heard)
	if silence < goneTimeout || (silence < silenceTimeout && ts.shard.rt.cfg.Runners.IsRunning(a.remote.runner)) {
		ts.sweepAt(now + taskRetry)
		return
	}
	a.stage, a.end = attemptReturned, interruption
}

// noteCanceled adds an attempt to tasks.strays if it is remote.
func (ts *tasks) noteCanceled(a *taskAttempt) {
	if a.remote != nil {
		ts.strays = append(ts.strays, a)
	}
}

// straysOf returns kind.TaskRun.Strays for an attempt that is being claimed.
func (ts *tasks) straysOf(a *taskAttempt) (ends []<-chan struct{}) {
	for _, stray := range ts.strays {
		if stray.canceled && stray.kindIndex == a.kindIndex && stray.run.Key == a.run.Key {
			ends = append(ends, stray.remote.ended)
		}
	}
	return ends
}

// ReportAttempt takes a report about an attempt that has outlived its activation; see [Runners].
func (r *Runtime) ReportAttempt(ctx context.Context, in *quernv1.PeerServiceReportAttemptRequest) (*quernv1.PeerServiceReportAttemptResponse, error) {
	if err := r.checkShard(in.GetShard()); err != nil {
		return nil, err
	}
	kindIndex := r.catalog.StoredIndex(in.GetKind())
	if kindIndex < 0 {
		return nil, r.catalog.Unknown(in.GetKind())
	}
	w := &attemptReport{in: in}
	if in.GetEnd() != nil {
		var err error
		if w.end, err = decodeEnd(in.GetEnd()); err != nil {
			return nil, err
		}
	}
	done := op.NewWaiter(1)
	r.shards[in.GetShard()].submitWork(kindIndex, in.GetKey(), w, done.For(0))
	done.Wait(ctx)
	if _, err := done.Answer(0); err != nil {
		return nil, err
	}
	out := &quernv1.PeerServiceReportAttemptResponse{Status: w.status}
	if in.GetLog() == nil || w.status != quernv1.AttemptStatus_ATTEMPT_STATUS_CURRENT {
		return out, nil
	}
	switch text, err := w.attempt.intents.accessHere(ctx, in.GetLog()); {
	case errors.Is(err, errIntentsCanceled):
		out.Status = quernv1.AttemptStatus_ATTEMPT_STATUS_CANCELED
	case errors.Is(err, errAttemptReplaced): // perhaps only the activation has ended, so the runner must ask again
		return nil, errMoving
	case err != nil:
		return nil, err
	default:
		out.Log = text
	}
	return out, nil
}

// attemptReport is the work of Runtime.ReportAttempt.
type attemptReport struct {
	in  *quernv1.PeerServiceReportAttemptRequest
	end attemptEnd
	// The turn sets these fields.
	status  quernv1.AttemptStatus
	attempt *taskAttempt
}

func (*attemptReport) needs() needs { return needsGrain | needsInbox | needsRepeat }

func (w *attemptReport) turn(s *shard, g *grain, c *call) {
	ts, in := &s.tasks, w.in
	a, _ := ts.heardFrom(g, in.GetTicket(), in.GetAttempt()) // the inbox is loaded
	isOwn := a != nil && a.remote != nil && bytes.Equal(a.remote.runner, in.GetRunner())
	if !isOwn || (a.stage != attemptRunning && in.GetEnd() == nil) {
		w.status = quernv1.AttemptStatus_ATTEMPT_STATUS_OVER
		s.gate.answer(g, 0, c, nil)
		return
	}
	w.attempt, w.status = a, quernv1.AttemptStatus_ATTEMPT_STATUS_CURRENT
	if a.halted {
		w.status = quernv1.AttemptStatus_ATTEMPT_STATUS_CANCELED
	}
	a.remote.heard = time.Now()
	a.intents.noteExtent(in.GetLogId(), int(in.GetLogPages()))
	if in.GetEnd() != nil && a.stage == attemptRunning {
		a.end = w.end
		ts.report(a)
	}
	c.complete(nil) // a former owner can only make the runner ask again
}
