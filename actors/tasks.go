package actors

import (
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/isolation/hangs"
	"github.com/quern-io/quern/actors/internal/taskpool"
	"github.com/quern-io/quern/failure"
)

// A task is a message of a grain to itself, so it is stored, named, canceled and exported by the
// code for messages (mail_task.go). The part in this file runs the attempts. An attempt goes
// through these stages:
//
//	loading ──► claimed ──► running ──► returned ◄──► reporting ──► finished
//
// The turn that starts a task skips the first stage if a slot is free, so a task that succeeds at
// once costs two commits. Three transitions take effect only when their commit is durable. A claim stores
// the attempt's number before the attempt runs, so no number is used twice. A cancellation ends the
// attempt's context only when no rollback can undo it. A result stays in memory until it is stored,
// so a refused commit does not make the task run again.
//
// In a cluster, an attempt goes on when its shard moves; see tasks_away.go.

const (
	// taskRetry is the delay, in milliseconds, before a shard repeats a transition of a task that failed
	// because the grain could not be loaded or its commit was refused.
	taskRetry = 1000
	// idleAttemptWait is how long RunUntilIdle waits for an attempt, in real time. An attempt that is then
	// blocked is probably waiting for the test, or for the simulated clock.
	idleAttemptWait = 2 * time.Second
	// maxIdleAttemptWait limits the wait for an attempt that is not blocked, because it may poll in a loop.
	maxIdleAttemptWait = 30 * time.Second
)

// tasks is the part that runs the attempts of tasks.
type tasks struct {
	part
	// attempts holds the current attempts by the tickets of their tasks. An attempt that is missing
	// here can neither write to its grain nor report a result.
	attempts map[uint64]*taskAttempt
	// changed holds the transitions since the last commit started, and committing holds the transitions in the
	// commit in flight.
	// Invariant: committing is empty unless a commit is in flight.
	changed, committing []taskTransition
	// strays has the remote attempts whose tasks have been canceled, or were until a rollback.
	strays []*taskAttempt
	// loading is the number of attempts in the stage attemptLoading.
	loading int
	// pinned has the sizes of the large grains that attempts keep in memory, and pinnedBytes is their sum.
	pinned      map[*inbox]int64
	pinnedBytes int64
	queue       taskQueue
	proof       queueProof
	// next is a lower bound of the time at which tasks.sweep has work to do, by the shard's clock,
	// or 0 if it has none. awaited is set while RunUntilIdle waits for an attempt. The sweeper reads both
	// fields.
	next    atomic.Int64
	awaited atomic.Bool
	// count is the length of the map attempts, for Runtime.EndTasks.
	count atomic.Int32
}

func (ts *tasks) audit(a *audit) {
	a.require("tasks.committing", len(ts.committing) == 0 || ts.shard.gate.busy())
	a.require("tasks.count", int(ts.count.Load()) == len(ts.attempts))
}

// taskTransition is a change to an attempt that takes effect when the change to its grain is durable.
type taskTransition struct {
	attempt *taskAttempt
	grain   *grain
	what    stepKind
}

type stepKind uint8

const (
	stepClaim stepKind = iota
	stepCancel
	stepHalt // like stepCancel, but the shard keeps the attempt until it has ended
	stepFinish
)

// start is called when the shard begins to serve. The stored queue holds both the tasks that were
// waiting and the tasks that were running when the last activation ended.
func (ts *tasks) start() {
	if ts.shard.rt.kinds.needsSlots() {
		ts.loadProof()
	}
}

// anyUnstored reports whether an attempt is in progress, or has a result for the next commit.
func (ts *tasks) anyUnstored() bool { return len(ts.attempts)+len(ts.changed) > 0 }

// note adds a transition to the next commit.
func (ts *tasks) note(transition taskTransition) {
	ts.changed = append(ts.changed, transition)
	ts.shard.needsFlush = true
}

// encode assigns the transitions since the last commit to the commit that is starting. The records belong
// to the inboxes, which have been encoded already.
func (ts *tasks) encode() {
	if !ts.shard.rt.durable { // tasks.applyEarly applies the transitions
		return
	}
	for _, transition := range ts.changed {
		if transition.grain.is(dropped) { // the grain's state could not be encoded
			ts.undo(transition)
		} else {
			ts.committing = append(ts.committing, transition)
		}
	}
	clear(ts.changed)
	ts.changed = ts.changed[:0]
}

// committed starts the attempts that the commit has claimed, and releases the attempts that it has
// canceled or finished.
func (ts *tasks) committed() {
	ts.queue.committed()
	ts.proof.committed()
	ts.apply(&ts.committing)
}

// applyEarly carries out the transitions if the store is not durable. Like replies, attempts do not wait for such a store.
func (ts *tasks) applyEarly() {
	if len(ts.changed) > 0 && !ts.shard.rt.durable {
		ts.apply(&ts.changed)
	}
}

// apply carries out a list of transitions, and empties the list. Claims go last, because an attempt may
// have been canceled in the same commit.
func (ts *tasks) apply(transitions *[]taskTransition) {
	for _, transition := range *transitions {
		switch transition.what {
		case stepCancel, stepFinish:
			ts.forget(transition.attempt)
		case stepHalt:
			ts.halted(transition.attempt)
		case stepClaim:
		}
	}
	for _, transition := range *transitions {
		if a := transition.attempt; transition.what == stepClaim && ts.current(a) && !a.halted {
			ts.launch(a)
		}
	}
	clear(*transitions)
	*transitions = (*transitions)[:0]
}

// rollback undoes all transitions that are not durable.
func (ts *tasks) rollback() {
	ts.proof.rollback()
	for _, transitions := range [][]taskTransition{ts.committing, ts.changed} {
		for _, transition := range transitions {
			ts.undo(transition)
		}
	}
	ts.committing, ts.changed = nil, nil
}

func (ts *tasks) undo(transition taskTransition) {
	switch a := transition.attempt; transition.what {
	case stepClaim:
		ts.forget(a)
	case stepCancel, stepHalt:
		a.canceled = a.halted
		a.run.Locals.SetCanceled(a.halted)
	case stepFinish:
		a.stage = attemptReturned
	}
	ts.sweepAt(ts.shard.now() + taskRetry)
}

// reset gives up all attempts. The next activation finds their tasks in the queue.
func (ts *tasks) reset() {
	for _, a := range ts.attempts {
		if a.mayLeave() {
			ts.leave(a)
		} else {
			ts.interrupt(a)
		}
	}
}

// interrupt drops an attempt whose task will run again.
func (ts *tasks) interrupt(a *taskAttempt) {
	a.context.EndWith(ts.interruptionCause())
	ts.proof.interrupted = true
	ts.forget(a)
}

func (ts *tasks) interruptionCause() error {
	if rt := ts.shard.rt; rt.stopsTasks() || rt.life.tasksEnd.Load() != nil {
		return errTaskStopping
	}
	return errTaskMoving
}

// current reports whether the shard still knows an attempt.
func (ts *tasks) current(a *taskAttempt) bool { return ts.attempts[a.run.Ticket] == a }

// list makes an attempt current.
func (ts *tasks) list(a *taskAttempt) {
	if ts.attempts == nil {
		ts.attempts = make(map[uint64]*taskAttempt)
	}
	ts.attempts[a.run.Ticket] = a
	ts.count.Add(1)
}

// unlist reverses list, and frees what the shard holds for the attempt.
func (ts *tasks) unlist(a *taskAttempt) {
	delete(ts.attempts, a.run.Ticket)
	ts.count.Add(-1)
	a.mark.End()
	if a.stage == attemptLoading {
		ts.loading--
	} else {
		ts.unpin(a.inbox)
	}
	ts.shard.needsFlush = true // a subqueue may be waiting for room
	if len(ts.attempts) == 0 {
		ts.next.Store(ts.queue.rescanAt)
	}
}

// forget drops an attempt, and cancels its context if it is still running.
func (ts *tasks) forget(a *taskAttempt) {
	if !ts.current(a) {
		return
	}
	ts.unlist(a)
	if a.remote != nil {
		ts.strays = slices.DeleteFunc(ts.strays, func(stray *taskAttempt) bool { return stray == a })
		a.remote.drop(a.stage == attemptRunning)
		return
	}
	a.slot.Free()
	if a.stage == attemptRunning {
		a.context.EndWith(errTaskCanceled) // has no effect after tasks.interrupt
		time.AfterFunc(slowGrace, a.abandon)
	} else {
		a.releaseSlot(false)
	}
}

// cancel is called when a task is removed from its inbox. From then on, the grain rejects the
// writes of the task's attempt.
func (ts *tasks) cancel(g *grain, msg *message) {
	switch a := ts.attemptOf(g, msg); {
	case a == nil, a.stage == attemptFinished:
	case a.remote != nil: // its runner has yet to learn of the cancellation
		ts.halt(g, msg)
	case !msg.stored: // the task was started after the last commit, so no rollback can bring it back
		ts.forget(a)
	default:
		a.canceled = true
		a.run.Locals.SetCanceled(true)
		ts.note(taskTransition{a, g, stepCancel})
	}
}

// halt is like cancel for a task that stays in its inbox until its attempt has ended. It returns false if there is no attempt.
func (ts *tasks) halt(g *grain, msg *message) bool {
	a := ts.attemptOf(g, msg)
	if a == nil {
		return false
	}
	ts.noteCanceled(a)
	a.canceled = true
	a.run.Locals.SetCanceled(true)
	ts.note(taskTransition{a, g, stepHalt})
	return true
}

// halted ends an attempt once the cancellation of tasks.halt is durable.
func (ts *tasks) halted(a *taskAttempt) {
	a.halted = true
	switch {
	case !ts.current(a), a.remote != nil:
	case a.stage == attemptClaimed:
		a.end = interruption
		ts.report(a)
	case a.stage == attemptRunning:
		a.context.EndWith(errTaskCanceled)
		ts.awaitReturn(a, ts.shard.now())
		ts.sweepAt(a.deadline)
	}
}

// awaitReturn sets the time at which an attempt whose context has ended is abandoned.
func (*tasks) awaitReturn(a *taskAttempt, now int64) {
	a.deadline, a.since = now+slowGrace.Milliseconds(), time.Since(clockOrigin)
	a.patience = idleAttemptWait
}

// running reports whether the task with the given ticket has an attempt that has not ended.
func (ts *tasks) running(ticket uint64) bool {
	a := ts.attempts[ticket]
	return a != nil && a.stage != attemptLoading
}

// checkCallers returns an error if a write comes, directly or through slow handlers, from an attempt
// that is no longer current. It checks only the grain's own tasks. The error may be errInboxUnread.
func (ts *tasks) checkCallers(g *grain, c *call) error {
	if c.finished { // the write was checked before its slow handler ran
		return nil
	}
	for _, by := range c.callers() {
		if by.GetAttempt() == 0 || !ts.shard.rt.runsAt(by, g) {
			continue
		}
		a, err := ts.heardFrom(g, by.GetTask(), by.GetAttempt())
		if err != nil {
			return err
		}
		if a == nil || a.stage != attemptRunning || a.canceled {
			return failure.New(failure.FencedToken, "attempt %d can no longer write to %s/%s: the task was canceled or the attempt was superseded", by.GetAttempt(), by.GetKind(), g.key)
		}
	}
	return nil
}

// stop interrupts the attempts because the node is stopping. Results that have arrived are still
// stored. Later results are dropped, because a task may return early without an error once its context
// has ended.
func (ts *tasks) stop() {
	for _, a := range ts.attempts {
		if a.remote == nil && (a.stage == attemptClaimed || a.stage == attemptRunning) {
			ts.interrupt(a)
		}
	}
}

// stopsTasks reports whether the node has begun to stop. No attempt starts from then on, and a
// failed attempt does not count, because the shutdown may have caused the failure.
func (r *Runtime) stopsTasks() bool {
	return r.life.finishing.Load() || r.life.noWaits.Load() || r.life.stopping.Load()
}

// mayStart reports whether an attempt may start now.
func (ts *tasks) mayStart() bool {
	s := ts.shard
	return s.ownership.is(serving) && !s.rt.stopsTasks() && !s.mail.suspended() && !s.rt.life.noAttempts.Load()
}

// pinnedFrom is the size of the grains whose attempts are limited by memory. The number of slots limits the others.
const pinnedFrom = 2 << 10

// pin keeps a grain in memory for an attempt.
func (ts *tasks) pin(g *grain) {
	ib := g.inbox()
	ib.attempts++
	size := int64(g.bytes())
	if size < pinnedFrom {
		return
	}
	if ts.pinned == nil {
		ts.pinned = make(map[*inbox]int64)
	}
	ts.pinnedBytes += size - ts.pinned[ib]
	ts.pinned[ib] = size
}

func (ts *tasks) unpin(ib *inbox) {
	ib.attempts--
	if ib.attempts == 0 {
		ts.pinnedBytes -= ts.pinned[ib]
		delete(ts.pinned, ib)
	}
}

// hasRoom reports whether the shard has memory for the grain of another attempt. Each task may have one attempt in any
// case, because the attempts of another task may be waiting for it.
func (ts *tasks) hasRoom(slotQueue *taskpool.SlotQueue) bool {
	if excess, _ := ts.shard.rt.budget.Excess(ts.pinnedBytes); excess <= 0 {
		return true
	}
	for _, a := range ts.attempts {
		if a.slotQueue == slotQueue {
			return false
		}
	}
	return true
}

// sweepAt schedules tasks.sweep for the given time.
func (ts *tasks) sweepAt(at int64) {
	if next := ts.next.Load(); next == 0 || at < next {
		ts.next.Store(at)
	}
}

// nextDue returns a lower bound of the time at which tasks.sweep has work to do, or 0.
func (ts *tasks) nextDue() int64 { return ts.next.Load() }

// due reports whether the sweeper must post tasks.sweep. Any goroutine may call it.
func (ts *tasks) due() bool {
	next := ts.next.Load()
	return next != 0 && (next <= ts.shard.clock.seen() || ts.awaited.Swap(false))
}

// sweep ends the contexts of the attempts that have timed out, abandons the attempts that ignore
// their timeout, and repeats the transitions that have failed.
func (ts *tasks) sweep() {
	now := ts.shard.now()
	ts.rescanIfDue(now)
	ts.next.Store(ts.queue.rescanAt)
	for _, a := range ts.attempts {
		switch {
		case a.stage != attemptRunning:
		case a.remote != nil:
			ts.checkRunner(a, now)
		default:
			ts.checkDeadline(a, now)
		}
		if a.stage == attemptReturned {
			ts.report(a)
		}
	}
}

func (ts *tasks) checkDeadline(a *taskAttempt, now int64) {
	if !a.halted && !a.context.Expired() {
		ts.checkTimeout(a, now)
	}
	if now < a.deadline {
		ts.sweepAt(a.deadline)
		return
	}
	a.abandon()
	ts.setEnd(a, nil, a.ignoredContext())
}

// checkTimeout ends the context of an attempt that has timed out. The deadline is in the future afterwards.
func (ts *tasks) checkTimeout(a *taskAttempt, now int64) {
	if at := a.wroteAt.Load(); at != 0 {
		a.deadline = max(a.deadline, at+a.timeout.Milliseconds())
	}
	if remaining := a.context.Remaining(); now >= a.deadline && remaining > clockTolerance && ts.shard.clock.simulated == nil {
		a.deadline = now + remaining.Milliseconds() // the shard's clock has jumped forward
	}
	if now >= a.deadline {
		a.context.Expire()
		ts.awaitReturn(a, now)
	}
}

// busy reports whether RunUntilIdle must wait for the tasks.
func (ts *tasks) busy() bool {
	if ts.queue.reads > 0 || ts.queue.expectsSlot() {
		return true
	}
	now := time.Since(clockOrigin)
	var overdue []*taskAttempt
	for _, a := range ts.attempts {
		switch {
		case a.stage != attemptRunning || a.patience == 0:
		case now-a.since < a.patience:
			ts.awaited.Store(true)
			return true
		default:
			overdue = append(overdue, a)
		}
	}
	inBubble := now < 0 // the clock of testing/synctest starts in the past, and stands still while anything computes
	if len(overdue) == 0 || inBubble {
		return false
	}
	waiting := hangs.WaitingIn(".(*taskAttempt).runTask")
	if !ts.shard.box.empty() { // an attempt may be waiting for a call that it has just made
		return true
	}
	for _, a := range overdue {
		waited := now - a.since
		a.patience = min(waited+idleAttemptWait, maxIdleAttemptWait, a.timeout/2)
		if waiting.Has(a) || a.patience <= waited {
			a.patience = 0
		}
	}
	return ts.busy()
}

// taskLog returns the node's logger with the attributes of a task.
func (s *shard) taskLog(kindIndex int, key, task string) *slog.Logger {
	return s.rt.log.With(slog.String("kind", s.rt.kinds[kindIndex].kind.Name()), slog.String("key", key), slog.String("task", task))
}

// taskFailureLog is like taskLog for one log line that an outage could cause for every attempt.
func (s *shard) taskFailureLog(kindIndex int, key, task string, why taskpool.LogTopic) *slog.Logger {
	return s.rt.taskSlots.Find(kindIndex, task).LimitLog(why, s.taskLog(kindIndex, key, task))
}
