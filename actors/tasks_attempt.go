package actors

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/isolation/blocks"
	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/taskpool"
	"github.com/quern-io/quern/actors/internal/workers"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// taskAttempt is one run of a task, from the moment when it gets a slot until its result is durable.
// Only the shard's turn may change the fields that are not atomic. The attempt's goroutine uses the
// fields above the field stage, which do not change once it has started. A remote attempt has neither a slot
// nor a context, and its run has only the key and the numbers.
type taskAttempt struct {
	activation *activation
	kindIndex  int
	name       string // the task's name in its kind
	task       kind.Task
	timeout    time.Duration
	startedAs  uint64 // see TaskRecord.at_most_once
	run        kind.TaskRun
	intents    intentLog
	context    workers.ExpiringContext
	slotQueue  *taskpool.SlotQueue // the slot queue for which the slot was taken
	slot       taskpool.Slot
	trace      *crashes.Trace // usually nil
	wroteAt    atomic.Int64   // when a write last restarted the timeout, by the shard's clock, or 0
	hasRunner  bool           // the task's record names this process
	remote     *remoteRun     // nil unless an earlier activation has started the attempt; see tasks_remote.go
	// result belongs to the attempt's goroutine until that sets hasReturned. It then reads the field away, and
	// tasks.leave does the opposite, so at least one of them passes the result on.
	result struct {
		reply    []byte
		err      error
		returned bool
	}
	hasReturned atomic.Bool
	away        atomic.Pointer[awayAttempt]

	stage attemptStage
	// canceled is set by the turn that cancels the task. Once that turn is durable, the attempt is
	// dropped. But if the task reports its cancellation, halted is set instead.
	canceled, halted bool
	// The fields grain and inbox are set by the claim. The attempt keeps the inbox in
	// memory, but a rollback may drop the grain, and these fields are then obsolete.
	grain *grain
	inbox *inbox
	// deadline is when the attempt times out, by the shard's clock. Once the attempt has timed out,
	// deadline is when it is abandoned. The field "since" records when deadline was set, as an
	// offset from clockOrigin.
	deadline int64
	since    time.Duration
	patience time.Duration // how long after since RunUntilIdle examines the attempt, or 0 if it no longer waits
	launched time.Duration // when the attempt started, as an offset from clockOrigin, or 0
	mark     crashes.RunMark
	end      attemptEnd // set from the stage attemptReturned on
}

// attemptEnd has all that the owner of a shard must know about an attempt that has ended.
type attemptEnd struct {
	reply []byte
	err   error // a *failure.Error, unless the attempt has no result
	// The first two fields are as in kind.TaskRun. An excused error uses up no attempt. For the last field, see kind.Task.
	untried, unfinished, excused, supervised bool
}

// interruption is the end of an attempt that has been given up.
var interruption = attemptEnd{err: kind.ErrInterrupted}

// concludesWork reports whether the task's work is over, so that no later attempt needs the intent log.
func (end *attemptEnd) concludesWork() bool {
	e, failed := errors.AsType[*failure.Error](end.err)
	return (end.err == nil || (failed && endsTask(e))) && !end.unfinished
}

type attemptStage uint8

const (
	attemptLoading   attemptStage = iota // a call waits for the task's inbox, in order to claim the attempt
	attemptClaimed                       // the attempt's number is not durable yet
	attemptRunning                       // the task's function is running
	attemptReturned                      // the result waits for tasks.sweep, because it could not be stored
	attemptReporting                     // a call waits for the task's inbox, in order to store the result
	attemptFinished                      // the result is not durable yet
)

// These are the causes with which the context of an attempt is canceled. They are no *failure.Error,
// because a watch under that context would pass such a cause off as its own error.
var (
	errTaskCanceled = fmt.Errorf("%w: the task was canceled (%w)", context.Canceled, failure.Canceled)
	errTaskStopping = fmt.Errorf("%w: the node is stopping, and the task will run again (%w)", context.Canceled, failure.Stopping)
	errTaskMoving   = fmt.Errorf("%w: the node has lost the shard or is reloading it, and the task will run again (%w)", context.Canceled, failure.Moving)
)

// newAttempt registers an attempt, which takes over a slot from the caller.
func (ts *tasks) newAttempt(slotQueue *taskpool.SlotQueue, kindIndex int, key string, ticket uint64) *taskAttempt {
	a := &taskAttempt{activation: ts.shard.activation, kindIndex: kindIndex, slotQueue: slotQueue}
	a.run.Key, a.run.Ticket = key, ticket
	a.context.TellsCause = true
	a.slot.Init(slotQueue)
	ts.list(a)
	ts.loading++
	return a
}

// queueTurn gives the attempt a turn at its grain.
func (ts *tasks) queueTurn(a *taskAttempt) { ts.shard.queue(a.kindIndex, a.run.Key, a, a) }

// Completed implements op.Completer. If the attempt's call has ended without a turn, for example
// because the grain could not be loaded, Completed arranges for another call.
func (a *taskAttempt) Completed(uint64, error) {
	switch ts := &a.activation.tasks; {
	case !ts.current(a):
	case a.stage == attemptLoading:
		ts.forget(a)
		ts.rescan()
	case a.stage == attemptReporting:
		a.stage = attemptReturned
		ts.sweepAt(ts.shard.now() + taskRetry)
	}
}

func (*taskAttempt) needs() needs { return needsGrain | needsInbox | needsNoReply }

// turn either claims the attempt or stores its result.
func (a *taskAttempt) turn(s *shard, g *grain, c *call) {
	ts := &s.tasks
	ib := g.inbox()
	switch msg := ib.queuedTask(a.run.Ticket); {
	case !ts.current(a), a.canceled && !a.halted && msg == nil:
	case a.remote == nil && a.slotQueue.Pool() == &s.rt.handlerSlots:
		s.waits.useSlot(g, a)
	case msg == nil:
		if !g.is(dirty | committing) { // an earlier release may have canceled the task without deleting its entry
			s.gate.deleteRecord(record.AppendTaskQueueKey(nil, a.run.Ticket))
		}
		ts.forget(a)
	case a.stage == attemptReporting:
		a.stage = attemptFinished
		ts.note(taskTransition{a, g, stepFinish})
		if a.end.concludesWork() {
			s.dedup.endIntents(g, &a.intents)
		}
		s.mail.endTaskAttempt(g, msg, &a.end)
	case ts.adopt(g, msg, false) != nil: // an earlier attempt may still be running
	case s.holds.cancels(g): // the transaction may already have been acknowledged
		s.holds.await(g, c)
		return
	case ts.mayStart():
		switch result := s.admission.decide(&admissionRequest{at: atTask, grain: g, message: msg, call: c}); {
		case result.wait:
			return
		case result.refusal != nil:
			s.mail.postponeTask(g, msg, result)
			ts.forget(a)
		default:
			a.mark = s.crashes.Extend()
			ts.claim(a, g, msg)
		}
		s.crashes.End()
	}
	c.complete(nil)
}

// claim gives an attempt its number. The attempt starts when that number is durable.
func (ts *tasks) claim(a *taskAttempt, g *grain, msg *message) {
	s := ts.shard
	a.task = s.mail.beginTaskAttempt(g, msg)
	if a.task == nil {
		ts.forget(a)
		return
	}
	a.stage = attemptClaimed
	ts.loading--
	a.grain = g
	a.inbox = g.inbox()
	a.trace = s.suspects.trace(g, nil, nil, msg)
	ts.pin(g)
	a.name, a.timeout = msg.handler(), time.Duration(msg.GetTask().GetTimeoutMs())*time.Millisecond
	run := &a.run
	run.Identity = msg.identity()
	run.Number = s.numbers.next()
	run.Message = messageName(g, msg)
	run.Info = msg.callInfo()
	run.Kind = s.rt.catalog.CurrentName(msg.GetKind())
	run.Request = msg.GetRequest()
	run.Attempt = msg.GetTask().GetAttempt()
	run.Cluster = record.HomeStore(msg.GetTask())
	run.NewWork = msg.newWork
	run.MayOmitKeys.Store(s.rt.fencesAllWrites())
	run.Strays = ts.straysOf(a)
	a.hasRunner = len(msg.GetTask().GetRunner()) > 0
	a.startedAs = msg.GetTask().GetAtMostOnce()
	run.AtMostOnce = a.startedAs != 0
	run.Log = s.rt.log
	run.Limits = &s.rt.mail.crowds
	run.Invoker = s.rt.cfg.Invoker
	if msg.GetTask().GetIdleTimeout() {
		a.context.Idle, run.Progress = a.timeout, a
	}
	a.intents.init(s, a.kindIndex, run.Key, run.Attempt == 1)
	a.intents.attempt = a
	run.Intents = &a.intents
	a.slot.Begin(&run.SlowRun, len(run.Request))
	ts.note(taskTransition{a, g, stepClaim})
}

// launch starts the goroutine of an attempt whose claim is durable.
func (ts *tasks) launch(a *taskAttempt) {
	s := ts.shard
	a.stage = attemptRunning
	a.since = time.Since(clockOrigin)
	a.patience = idleAttemptWait
	a.run.Began = s.now()
	a.deadline = a.run.Began + a.timeout.Milliseconds()
	a.launched, a.context.Until = a.since, a.since+a.timeout
	ts.sweepAt(a.deadline)
	s.counts.attempts.Add(1)
	s.locals.begin(&a.run.Locals, a.grain)
	s.meter.traceAttempt(a)
	s.rt.taskSlots.Start(a)
}

// Work runs the task's function, and passes the result to the shard.
func (a *taskAttempt) Work() {
	defer func() {
		reply, err, returned := a.result.reply, a.result.err, a.result.returned
		e, failed := errors.AsType[*failure.Error](err)
		failed = failed && !endsTask(e) && !asksForLater(e)
		if failed && returned && a.overran() {
			err = a.timedOut(e.Message).After(e.RetryAfter)
		}
		a.result.err = err
		a.context.Span.End(err)
		a.context.End()
		a.run.Locals.End()
		if err == nil {
			a.slot.Settle(len(reply))
		}
		a.releaseSlot(failed)
		a.activation.owner.rt.taskSlots.Leave()
		a.hasReturned.Store(true)
		if away := a.away.Load(); away != nil {
			away.returned()
			return
		}
		a.activation.postAndHost(func() { a.activation.tasks.returned(a, reply, err) }, returned)
	}()
	if a.trace != nil {
		a.trace.Do(a.runTask)
	} else {
		a.runTask()
	}
}

func (a *taskAttempt) runTask() {
	defer func() {
		if !a.result.returned {
			a.result.err = a.panicked(recover())
		}
	}()
	if a.run.AtMostOnce {
		a.result.err = a.checkRestore()
	}
	if a.result.err == nil {
		a.result.reply, a.result.err = a.task.Run(&a.context, &a.run)
	}
	a.result.returned = true
}

// errRestored is the result of an attempt whose task may have run in the period that a restore has undone.
var errRestored = errors.New("actors: the task is older than a restore")

// checkRestore returns errRestored if the store has been restored since the task was started, or another error if that is unknown.
func (a *taskAttempt) checkRestore() (restored error) {
	s := a.activation.owner
	ctx, cancel := context.WithTimeout(&a.context, readTimeout)
	defer cancel()
	err := s.rt.store.Read(ctx, s.id, [][]byte{record.RestoreKey()}, func(_ int, value []byte) {
		if record.PrecedesRestore(a.startedAs, value) {
			restored = errRestored
		}
	})
	if err != nil {
		a.run.Untried.Store(true)
		return failure.New(failure.HandlerFailed, "the task %s cannot read whether the store was restored: %v", a.name, err)
	}
	return restored
}

// NoteProgress implements kind.Progress.
func (a *taskAttempt) NoteProgress() {
	if a.context.Extend() {
		a.wroteAt.Store(a.activation.owner.clock.seen())
	}
}

func (a *taskAttempt) overran() bool { return a.context.Expired() || a.context.Remaining() <= 0 }

func (a *taskAttempt) timedOut(detail string) *failure.Error {
	since := ""
	if a.wroteAt.Load() != 0 {
		since = " of its last write"
	}
	return failure.New(failure.DeadlineExceeded, "attempt %d of the task %s did not finish within %v%s: %s", a.run.Attempt, a.name, a.timeout, since, detail)
}

func (a *taskAttempt) ignoredContext() error {
	return a.timedOut("it ignored its context and was abandoned")
}

// panicked logs an attempt that panicked or ended its goroutine, and returns the attempt's error.
func (a *taskAttempt) panicked(reason any) error {
	if reason == nil {
		reason = "runtime.Goexit"
	}
	s := a.activation.owner
	s.counts.panics.Add(1)
	s.taskFailureLog(a.kindIndex, a.run.Key, a.name, taskpool.Panicked).Error("task panicked", slog.Any("panic", reason), slog.String("stack", string(debug.Stack())))
	return failure.New(failure.HandlerFailed, "attempt %d of the task %s panicked: %s; the node's log has the stack%s",
		a.run.Attempt, a.name, record.ShortReason(fmt.Sprint(reason)), a.run.Remark)
}

// returned takes the result of an attempt. It drops the result of an attempt that the shard has
// dropped or abandoned.
func (ts *tasks) returned(a *taskAttempt, reply []byte, err error) {
	if ts.current(a) && a.stage == attemptRunning {
		ts.setEnd(a, reply, err)
		ts.report(a)
	}
}

// setEnd records the result of a running attempt.
func (ts *tasks) setEnd(a *taskAttempt, reply []byte, err error) {
	a.stage, a.end = attemptReturned, a.conclude(reply, err, ts.shard.now())
	ts.shard.meter.attemptEnded(a, err)
}

// conclude returns the end of an attempt that has the given result. Any goroutine may call it.
func (a *taskAttempt) conclude(reply []byte, err error, now int64) attemptEnd {
	run := &a.run
	end := attemptEnd{reply: reply, err: err, untried: run.Untried.Load(), unfinished: run.Unfinished.Load(), supervised: a.task.Supervised()}
	e, failed := errors.AsType[*failure.Error](err)
	if !failed {
		return end
	}
	if run.HasWritten() && !end.unfinished { // a library passes the error of its work on as it is
		e = afterWrites(e)
	}
	if asksForLater(e) {
		e = a.activation.owner.rt.spreadOut(&run.SlowRun, e, now)
	}
	end.err = e
	end.excused = run.AtMostOnce || e.Reason == failure.StateTooNew || run.Excuses(e) || blocks.Quoted(e.Message)
	return end
}

func (ts *tasks) report(a *taskAttempt) {
	a.stage = attemptReporting
	ts.queueTurn(a)
}

// releaseSlot gives up the attempt's slot, and reports whether the attempt still had it. Any
// goroutine may call it.
func (a *taskAttempt) releaseSlot(failed bool) bool { return a.slot.Release(failed) }

// abandon takes the slot from an attempt whose context has ended, unless the task's function has
// returned. Any goroutine may call it.
func (a *taskAttempt) abandon() {
	s := a.activation.owner
	if !a.releaseSlot(true) {
		return
	}
	a.context.Span.End(errAbandoned) // the function may never return, and a second End has no effect
	if !s.rt.life.stopping.Load() {
		s.counts.abandoned.Add(1)
		log := s.taskFailureLog(a.kindIndex, a.run.Key, a.name, taskpool.Abandoned)
		log.Error("task is still running 5s after its context ended; its result will be dropped", slog.Any("attempt", a.run.Attempt))
	}
}
