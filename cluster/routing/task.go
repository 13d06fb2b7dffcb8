package routing

import (
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/codec"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
)

// taskKind distinguishes operations, batches, and requests to open or close a session.
type taskKind uint8

const (
	taskOperation taskKind = iota
	taskOpen
	taskClose
)

// task is a request that is being forwarded to another node or retried. A task has one holder at a
// time: the retry queue, a link, the runtime, or the goroutine that is moving the task from one of
// those holders to another.
type task struct {
	router *Router
	next   *task
	kind   taskKind
	shard  uint32
	hops   uint32

	op        *handles.Operation // set for taskOperation
	done      op.Completer
	deadline  time.Time // zero if there is none
	canceler  *canceler // nil unless the operation can be canceled
	unpooled  bool      // the task must not be returned to the pool
	abandoned bool      // the task was completed without waiting for the owner's reply
	inWindow  bool      // the task counts against its link's window

	session string // ID of the session to close, or of the session that was opened
	opened  func(id string, epoch uint64, err error)
	closed  func(epoch uint64, err error)

	// maybeApplied is true if an earlier attempt may have been applied.
	maybeApplied bool
	attempts     uint32
	retryUntil   time.Time // zero until the task first enters the retry queue
	dequeuedAt   time.Time // when the task last left the retry queue
	bytes        int       // estimated size, counted against queue limits
	// These fields describe the last rejection: the node that rejected the task (its address, or
	// this node's name), the epoch at that time, and when the same owner may be tried again.
	refusedBy    string
	refusedEpoch uint64
	retryAt      time.Time

	// These fields are used while a link holds the task: the task's ID on the link, the frame that
	// carries the task, and the reply.
	id     uint64
	frame  uint64
	sentTo string // address of the node to which the task was last sent
	reply  []byte
	err    *failure.Error
	origin handles.Origin
}

// canceler cancels an operation, whichever component currently holds the operation.
type canceler struct {
	requested atomic.Uint32 // cancelNone, cancelLeave or cancelFinal

	mu          sync.Mutex       // guards the fields below
	cancelLocal func(final bool) // set while the runtime holds the task
	link        *link            // set while a link holds the task
	move        uint64           // counts calls to moveTo, so that a stale cancel function can be detected
	finished    bool             // the task has completed
}

// moveTo records that link l now holds the task. A nil link stands for the runtime or the retry
// queue. moveTo returns the sequence number of the move.
func (w *canceler) moveTo(l *link) (move uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.move++
	w.cancelLocal, w.link = nil, l
	return w.move
}

const (
	cancelNone uint32 = iota
	cancelLeave
	cancelFinal
)

// newTask returns a task for a new operation.
func (r *Router) newTask(op *handles.Operation, shard uint32, deadline time.Time, done op.Completer) *task {
	t, ok := r.tasks.Get().(*task)
	if !ok {
		t = new(task)
	}
	t.router, t.op, t.shard, t.deadline, t.done = r, op, shard, deadline, done
	op.Origin = handles.Origin{Shard: shard}
	if p := op.Passage; p != nil {
		t.hops, t.maybeApplied, p.Routed = p.Hops, p.MaybeApplied, true
	}
	return t
}

// maybeApplied reports whether an earlier attempt at an operation may have been applied.
func maybeApplied(op *handles.Operation) bool { return op.Passage != nil && op.Passage.MaybeApplied }

// finish completes the task. The caller must not use the task afterwards.
func (t *task) finish(epoch uint64, err error) {
	if t.canceler != nil && !t.canceler.finish() {
		return
	}
	switch t.kind {
	case taskOpen:
		t.opened(t.session, epoch, err)
		return
	case taskClose:
		t.closed(epoch, err)
		return
	case taskOperation:
	}
	r, done := t.router, t.done
	if !t.unpooled && t.canceler == nil {
		*t = task{}
		r.tasks.Put(t)
	}
	done.Completed(epoch, err)
}

// finish marks the task as completed, and reports whether this is the first call.
func (w *canceler) finish() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	first := !w.finished
	w.finished, w.cancelLocal, w.link = true, nil, nil
	return first
}

// dropRawRequest drops the reference to the encoded request, whose buffer is about to be reused.
func (t *task) dropRawRequest() {
	if t.op != nil && t.op.Passage != nil {
		t.op.Passage.Request = nil
	}
}

// repeatable reports whether the task can be retried without being applied twice. Opening a
// session is repeatable because an unused session expires.
func (t *task) repeatable() bool {
	return t.kind != taskOperation || t.op.Session.ID != "" || t.op.IdempotencyKey != "" || !t.op.Method.Write
}

// localError returns the error with which this node should fail the task. It returns
// OUTCOME_UNKNOWN if an earlier attempt may have been applied, and err otherwise.
func (t *task) localError(err *failure.Error) *failure.Error {
	if !t.maybeApplied || t.kind != taskOperation || !t.op.Method.Write || err.Outcome() == failure.Unknown {
		return err
	}
	return failure.New(failure.OutcomeUnknown, "the operation may have been applied; the last attempt failed: %s", err.Message)
}

// ownerError is like localError for an error from the shard's owner. Errors that the shard records
// as the operation's result are returned unchanged.
func (t *task) ownerError(err *failure.Error) *failure.Error {
	if wire.Recorded(err.Reason) {
		return err
	}
	return t.localError(err)
}

// noteRefusal records that a node refused the task because that node does not serve the shard, and
// sets the time of the next attempt.
func (t *task) noteRefusal(r *Router, who string, err error) {
	t.refusedBy, t.refusedEpoch = who, r.table.at(t.shard).owner.Epoch
	if who == r.self {
		t.refusedEpoch, _ = r.local.Serving(t.shard)
	}
	t.renewRetryTime(time.Now())
	t.attempts++
	pause := min(minRetryDelay<<min(t.attempts-1, 8), maxRetryDelay)
	if e, ok := errors.AsType[*failure.Error](err); ok {
		pause = max(pause, min(e.RetryAfter, maxRetryDelay))
	}
	t.retryAt = time.Now().Add(pause/2 + rand.N(pause))
}

// renewRetryTime resets the task's time budget in the retry queue if the task has been out of the
// queue for more than retryTimeReset.
func (t *task) renewRetryTime(now time.Time) {
	if !t.dequeuedAt.IsZero() && now.Sub(t.dequeuedAt) > retryTimeReset {
		t.retryUntil, t.attempts = time.Time{}, 0
	}
	t.dequeuedAt = time.Time{}
}

// submitLocal submits the task to the local runtime.
func (t *task) submitLocal() {
	r := t.router
	switch {
	case t.kind == taskOpen:
		r.local.OpenSession(t.shard, func(id string, epoch uint64, err error) {
			t.session = id
			t.Completed(epoch, err)
		})
	case t.kind == taskClose:
		r.local.CloseSession(t.shard, t.session, t.Completed)
	case t.canceler == nil:
		r.local.Submit(t.op, t.deadline, t)
	default:
		move := t.canceler.moveTo(nil)
		t.canceler.setCancelLocal(move, r.local.SubmitWait(t.op, t.deadline, t))
	}
}

// setCancelLocal records the function that cancels the operation in the runtime, unless the
// runtime has already completed the operation.
func (w *canceler) setCancelLocal(move uint64, cancel func(final bool)) {
	if cancel == nil {
		return
	}
	w.mu.Lock()
	ended := w.finished || w.move != move
	if !ended {
		w.cancelLocal = cancel
	}
	w.mu.Unlock()
	if ended {
		return
	}
	if request := w.requested.Load(); request != cancelNone {
		cancel(request == cancelFinal) // the cancellation arrived before the function was recorded
	}
}

// Completed implements op.Completer. The local runtime calls it.
func (t *task) Completed(epoch uint64, err error) {
	if err == nil || !isNotOwner(err) {
		if e, ok := errors.AsType[*failure.Error](err); ok && t.maybeApplied {
			err = t.ownerError(e)
		}
		t.finish(epoch, err)
		return
	}
	r := t.router
	if t.hops > 0 {
		t.finish(epoch, r.explain(t.shard, err))
		return
	}
	t.noteRefusal(r, r.self, err)
	r.requeue(t)
}

// cancel cancels the operation. The argument final means that the client will not retry the
// operation.
func (t *task) cancel(final bool) {
	request := cancelLeave
	if final {
		request = cancelFinal
	}
	w := t.canceler
	w.requested.Store(request)
	w.mu.Lock()
	cancelLocal, link, finished := w.cancelLocal, w.link, w.finished
	w.mu.Unlock()
	switch {
	case finished:
	case cancelLocal != nil:
		cancelLocal(final)
	case link != nil:
		link.cancel(t, final)
	case t.router.retryQueue.remove(t):
		t.finish(0, t.localError(errCanceled))
	}
}

// canceled reports whether the caller has canceled the task.
func (t *task) canceled() bool { return t.canceler != nil && t.canceler.requested.Load() != cancelNone }

// handleAnswer completes the task with the owner's reply, or handles the owner's error.
func (t *task) handleAnswer() {
	r := t.router
	switch {
	case t.abandoned:
		return
	case t.err != nil:
		r.handleRefusal(t)
		return
	}
	if t.kind == taskOperation {
		t.op.Origin = t.origin
		if t.op.Passage != nil {
			t.op.Passage.Reply = t.reply
		} else if err := codec.Unmarshal(t.reply, t.op.Reply); err != nil {
			t.finish(0, failure.Wrap(err, failure.OutcomeUnknown, "cannot decode reply: %v", err))
			return
		}
	}
	t.finish(t.origin.Epoch, nil)
}

// handleRefusal handles an error from the node to which a task was sent. It requeues the task if
// that node does not own the shard, or if the method has a slow handler and must be called as a
// slow write. Any other error fails the task.
func (r *Router) handleRefusal(t *task) {
	e := t.err
	r.learn(e.Owner)
	if e.Reason == failure.Slow && t.kind == taskOperation && t.op.Method == handles.GrainWrite && t.op.Passage == nil {
		t.op.Method = handles.GrainWriteSlow // for an operation from the network, the client switches to the slow method itself
		r.requeue(t)
		return
	}
	again := elsewhere(e)
	if again && t.hops == 0 && r.ctx.Err() == nil {
		t.noteRefusal(r, t.sentTo, e)
		r.requeue(t)
		return
	}
	if t.kind == taskOperation {
		t.op.Origin = t.origin
	}
	var err error = t.ownerError(e)
	if again {
		err = r.explain(t.shard, err)
	}
	t.finish(t.origin.Epoch, err)
}

// outsideWindow reports whether the task is exempt from the stream's window.
func (t *task) outsideWindow() bool { return t.kind == taskOperation && t.op.MayWait() }

// size estimates the task's memory use in bytes.
func (t *task) size() int {
	if t.kind != taskOperation {
		return 64
	}
	return 256 + proto.Size(t.op.Request) + t.op.Info.Size()
}

// expired reports whether the deadline has passed.
func (t *task) expired(now time.Time) bool { return !t.deadline.IsZero() && now.After(t.deadline) }

// taskList is a first-in, first-out list.
type taskList struct {
	first, last *task
	n, bytes    int
}

func (l *taskList) push(t *task) {
	t.next = nil
	if l.last == nil {
		l.first = t
	} else {
		l.last.next = t
	}
	l.last = t
	l.n++
	l.bytes += t.bytes
}

func (l *taskList) pop() *task {
	t := l.first
	if t == nil {
		return nil
	}
	if l.first = t.next; l.first == nil {
		l.last = nil
	}
	t.next = nil
	l.n--
	l.bytes -= t.bytes
	return t
}

// remove removes and returns the tasks for which the given function returns true, in order.
func (l *taskList) remove(drop func(*task) bool) (out []*task) {
	all := *l
	*l = taskList{}
	for t := all.pop(); t != nil; t = all.pop() {
		if drop(t) {
			out = append(out, t)
		} else {
			l.push(t)
		}
	}
	return out
}
