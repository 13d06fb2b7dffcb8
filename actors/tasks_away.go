package actors

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire/op"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// An attempt outlives the move of its shard. In a cluster, its claim stores which process runs it, its runner. So a move
// writes nothing, and each later owner finds in the task's record all that it needs. This file is the runner's side, where the
// attempt is "away" from its shard. The owner's side is tasks_remote.go.
//
// The attempt keeps its goroutine, its slot and its timeout. Its calls find the owner as any call does. A second goroutine
// reports to whichever node owns the shard, which may be this one again: every second while the attempt runs, and then with
// its end until that is durable. The answers tell of a cancellation, or that the attempt has been replaced.
//
// If an activation ends for another reason than a move, its running attempts are interrupted, because their calls have
// failed with it. They are reported too, so that the next owner need not wait for them. So are results that were not stored.

const (
	// reportEvery is the time between two reports, and firstReportRetry the first delay after one that has settled nothing.
	reportEvery      = time.Second
	firstReportRetry = 20 * time.Millisecond
	// awayTimeout is how long an attempt goes on without an answer. It leaves time for a takeover, in case the new owner crashes.
	awayTimeout = 15 * time.Second
)

// Runners connects the attempts of tasks to the other nodes of a cluster. Its methods may be called concurrently.
type Runners interface {
	// ReportAttempt calls [Runtime.ReportAttempt] on the node that owns the shard, which may be this one.
	ReportAttempt(ctx context.Context, in *quernv1.PeerServiceReportAttemptRequest) (*quernv1.PeerServiceReportAttemptResponse, error)
	// IsRunning reports whether the process with a Config.Incarnation seems to be alive. It does not block.
	IsRunning(incarnation []byte) bool
}

// awayAttempts has the attempts of a node whose activations have ended. Its methods may be called concurrently.
type awayAttempts struct {
	mu      sync.Mutex
	all     map[attemptID]*awayAttempt
	givenUp bool
}

type attemptID struct {
	shard   uint32
	ticket  uint64
	attempt uint32
}

func (as *awayAttempts) add(w *awayAttempt) {
	as.mu.Lock()
	defer as.mu.Unlock()
	if as.all == nil {
		as.all = make(map[attemptID]*awayAttempt)
	}
	as.all[w.id] = w
	if as.givenUp {
		w.interrupt(errTaskStopping)
	}
}

func (as *awayAttempts) remove(w *awayAttempt) {
	as.mu.Lock()
	defer as.mu.Unlock()
	if as.all[w.id] == w { // the number of a lost claim is used again
		delete(as.all, w.id)
	}
}

func (as *awayAttempts) empty() bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	return len(as.all) == 0
}

// has reports whether an attempt is away, and has not been interrupted.
func (as *awayAttempts) has(id attemptID) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	w := as.all[id]
	return w != nil && w.end.Load() != &interruption
}

// giveUp interrupts all attempts, including those that leave their shards later.
func (as *awayAttempts) giveUp() {
	as.mu.Lock()
	defer as.mu.Unlock()
	as.givenUp = true
	for _, w := range as.all {
		w.interrupt(errTaskStopping)
	}
}

// awayAttempt reports an attempt to the owner of its shard.
type awayAttempt struct {
	attempt *taskAttempt
	shard   *shard
	id      attemptID
	// end is nil while the attempt runs, and is set only once. The channel ended is closed then.
	end   atomic.Pointer[attemptEnd]
	ended chan struct{}

	mu sync.Mutex // guards the fields below, which continue those of intentLog
	// logID is the ID of the attempt's intent log, of which the store may have logPages pages.
	logID    string
	logPages int
}

// mayLeave reports whether the next owner may expect an attempt, and this node can still report it.
func (a *taskAttempt) mayLeave() bool { return a.hasRunner && !a.activation.owner.rt.stopsTasks() }

// leave takes an attempt from an activation that is ending.
func (ts *tasks) leave(a *taskAttempt) {
	s := ts.shard
	w := &awayAttempt{attempt: a, shard: s, id: attemptID{s.id, a.run.Ticket, a.run.Attempt}, ended: make(chan struct{})}
	w.logID, w.logPages = a.intents.extent()
	a.run.MayOmitKeys.Store(false) // only a write with a key is sent again after a broken connection
	a.away.Store(w)
	switch {
	case a.stage == attemptClaimed: // not as untried: if the claim is lost, the report may be taken for that of a later attempt
		a.releaseSlot(false)
		w.setEnd(&interruption)
	case a.stage != attemptRunning:
		a.releaseSlot(false) // in case it was canceled before it began
		w.setEnd(new(a.end))
	case a.hasReturned.Load(): // its event will be dropped
		w.returned()
	case s.ownership.isHandingOver() && !s.rt.tasksAreOverdue():
		a.run.Locals.Outlive()
	default:
		w.interrupt(ts.interruptionCause())
	}
	s.rt.away.add(w)
	ts.unlist(a)
	s.rt.life.background.Go(func() { w.report(s.rt.life.ctx) })
}

// setEnd sets the end of the attempt, and reports whether it had none.
func (w *awayAttempt) setEnd(end *attemptEnd) bool {
	first := w.end.CompareAndSwap(nil, end)
	if first {
		close(w.ended)
	}
	return first
}

// returned takes the result of the task's function. Any goroutine may call it.
func (w *awayAttempt) returned() {
	w.conclude(w.attempt.result.reply, w.attempt.result.err)
}

func (w *awayAttempt) conclude(reply []byte, err error) {
	a, s := w.attempt, w.shard
	if w.end.Load() != nil {
		return
	}
	end := a.conclude(reply, err, s.clock.seen())
	end.excused = end.excused || a.run.HasMetOutage() // the loss of an owner does not count, as if it had interrupted the attempt
	if w.setEnd(&end) {
		s.box.post(func() { s.meter.attemptEnded(a, err) })
	}
}

// interrupt gives up the attempt, unless it has ended. Any goroutine may call it.
func (w *awayAttempt) interrupt(cause error) {
	if w.setEnd(&interruption) {
		w.attempt.context.EndWith(cause)
		time.AfterFunc(slowGrace, w.attempt.abandon)
	}
}

// report keeps the owner informed until it no longer knows the attempt, or has been unreachable for awayTimeout.
func (w *awayAttempt) report(ctx context.Context) {
	a := w.attempt
	defer w.shard.rt.away.remove(w)
	defer a.slot.Free()
	defer w.interrupt(errTaskMoving)
	if w.end.Load() == nil {
		defer context.AfterFunc(&a.context, func() { time.AfterFunc(slowGrace, w.abandon) })()
	}
	retries, answered := backoff.New(firstReportRetry, reportEvery), time.Now()
	for time.Since(answered) < awayTimeout {
		in, end, sent := w.newReport(), w.end.Load(), time.Now()
		if end != nil {
			in.End = end.encode()
		}
		limited, cancel := context.WithDeadline(ctx, answered.Add(awayTimeout))
		out, err := w.shard.rt.cfg.Runners.ReportAttempt(limited, in)
		cancel()
		if err == nil {
			answered = sent
		}
		switch out.GetStatus() {
		case quernv1.AttemptStatus_ATTEMPT_STATUS_OVER:
			return
		case quernv1.AttemptStatus_ATTEMPT_STATUS_CANCELED:
			a.context.EndWith(errTaskCanceled)
		default:
		}
		if !w.awaitNextReport(ctx, &retries, end != nil, err) {
			return
		}
	}
}

// awaitNextReport waits after a report, whose error is given. It returns false if ctx ends first.
func (w *awayAttempt) awaitNextReport(ctx context.Context, retries *backoff.Backoff, hadEnd bool, err error) bool {
	switch {
	case hadEnd:
		return retries.Wait(ctx.Done())
	case err != nil:
		return wake.AfterOrSignal(retries.Next(), w.ended, ctx.Done())
	default:
		retries.Reset()
		return wake.AfterOrSignal(reportEvery, w.ended, ctx.Done())
	}
}

// abandon ends an attempt that has ignored the end of its context.
func (w *awayAttempt) abandon() {
	if w.end.Load() == nil {
		w.attempt.abandon()
		w.conclude(nil, w.attempt.ignoredContext())
	}
}

func (w *awayAttempt) newReport() *quernv1.PeerServiceReportAttemptRequest {
	rt := w.shard.rt
	w.mu.Lock()
	defer w.mu.Unlock()
	return &quernv1.PeerServiceReportAttemptRequest{
		Shard: w.id.shard, Kind: rt.kinds[w.attempt.kindIndex].kind.Name(), Key: w.attempt.run.Key,
		Ticket: w.id.ticket, Attempt: w.id.attempt, Runner: rt.cfg.Incarnation[:],
		LogId: w.logID, LogPages: uint32(w.logPages),
	}
}

// noteLog records that the store may have pages of the intent log.
func (w *awayAttempt) noteLog(id string, pages int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.logID, w.logPages = id, max(w.logPages, pages)
}

// accessLog has the owner read or change the attempt's intent log. It tries for as long as the attempt may write.
func (w *awayAttempt) accessLog(ctx context.Context, access *quernv1.IntentAccess) ([]byte, error) {
	w.noteLog(access.GetId(), int(access.GetFirstPage())+intentPages(access.GetText()))
	for retries := backoff.New(firstReportRetry, reportEvery); w.end.Load() == nil; {
		in := w.newReport()
		in.Log = access
		out, err := w.shard.rt.cfg.Runners.ReportAttempt(ctx, in)
		e, _ := errors.AsType[*failure.Error](err)
		switch {
		case out.GetStatus() == quernv1.AttemptStatus_ATTEMPT_STATUS_OVER:
			return nil, errAttemptReplaced
		case out.GetStatus() == quernv1.AttemptStatus_ATTEMPT_STATUS_CANCELED:
			return nil, errIntentsCanceled
		case err == nil:
			w.noteLog(access.GetId(), intentPages(out.GetLog()))
			return out.GetLog(), nil
		case e == nil || !concernsOwner(e):
			return nil, err
		case !retries.Wait(ctx.Done()):
			return nil, op.GaveUp(ctx)
		}
	}
	return nil, errAttemptReplaced
}

// concernsOwner reports whether a report has failed because it has not found a working owner.
func concernsOwner(e *failure.Error) bool {
	switch e.Reason {
	case failure.NotOwner, failure.Moving, failure.Stopping, failure.Unreachable, failure.OutcomeUnknown, failure.DeadlineExceeded:
		return true
	default:
		return false
	}
}

// endCauses has the errors that an attemptEnd can have, or that can be the cause of its error.
var endCauses = map[quernv1.AttemptCause]error{
	quernv1.AttemptCause_ATTEMPT_CAUSE_INTERRUPTED: kind.ErrInterrupted,
	quernv1.AttemptCause_ATTEMPT_CAUSE_RESTORED:    errRestored,
	quernv1.AttemptCause_ATTEMPT_CAUSE_LATER:       kind.ErrLater,
	quernv1.AttemptCause_ATTEMPT_CAUSE_UNENCODABLE: kind.ErrUnencodable,
}

// encode is the reverse of decodeEnd.
func (end *attemptEnd) encode() *quernv1.AttemptEnd {
	out := &quernv1.AttemptEnd{Reply: end.reply, Untried: end.untried, Unfinished: end.unfinished, Excused: end.excused, Supervised: end.supervised}
	if e, failed := errors.AsType[*failure.Error](end.err); failed {
		write, _ := errors.AsType[kind.RefusedWrite](e)
		out.Error, out.RefusedWrite = record.AppendRefusal(nil, record.KeptRefusal(e)), string(write)
		out.RetryAfterMs = e.RetryAfter.Milliseconds()
	} else if end.err != nil {
		out.Cause = quernv1.AttemptCause_ATTEMPT_CAUSE_INTERRUPTED
	}
	for cause, err := range endCauses {
		if errors.Is(end.err, err) {
			out.Cause = cause
		}
	}
	return out
}

func decodeEnd(in *quernv1.AttemptEnd) (attemptEnd, error) {
	end := attemptEnd{
		reply: in.GetReply(), err: endCauses[in.GetCause()],
		untried: in.GetUntried(), unfinished: in.GetUnfinished(), excused: in.GetExcused(), supervised: in.GetSupervised(),
	}
	if len(in.GetError()) == 0 {
		return end, nil
	}
	var stored storev1.Refusal
	if err := codec.Unmarshal(in.GetError(), &stored); err != nil {
		return end, failure.Wrap(err, failure.InvalidField, "cannot decode the error of an attempt")
	}
	e := record.RefusalOf(&stored)
	tags := tag.Of(e)
	e.RetryAfter, e.Cause = time.Duration(in.GetRetryAfterMs())*time.Millisecond, end.err
	if in.GetRefusedWrite() != "" {
		e.Cause = kind.RefusedWrite(in.GetRefusedWrite())
	}
	end.err = tags.On(e)
	return end, nil
}
