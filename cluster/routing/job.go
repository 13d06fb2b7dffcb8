package routing

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// jobKind distinguishes operations from requests to open or close a session.
type jobKind uint8

const (
	jobOperation jobKind = iota
	jobOpen
	jobClose
)

// job is a request that is being forwarded to another node or retried. A job has one holder at a
// time: the retry queue, a link, the runtime, or the goroutine that is moving the job from one of
// those holders to another.
type job struct {
	router *Router
	next   *job
	kind   jobKind
	shard  uint32
	hops   uint32

	op        *handles.Operation // set for jobOperation
	done      op.Completer
	deadline  time.Time // zero if there is none
	canceler  *canceler // nil unless the operation can be canceled
	abandoned bool      // the job was completed without waiting for the owner's reply
	inWindow  bool      // the job counts against its link's window

	session string // ID of the session to close, or of the session that was opened
	opened  func(id string, epoch uint64, err error)
	closed  func(epoch uint64, err error)

	// maybeApplied is true if an earlier try may have been applied.
	maybeApplied bool
	tries        uint32
	retryUntil   time.Time // zero until the job first enters the retry queue
	dequeuedAt   time.Time // when the job last left the retry queue
	bytes        int       // estimated size, counted against queue limits
	refusedBy    string    // the node that last rejected the job: its address, or this node's name
	refusedEpoch uint64    // the epoch at that time
	retryAt      time.Time // when the same owner may be tried again

	// waitCounted is the time up to which the wait of a request for a lock has been shortened. It is zero for other jobs.
	waitCounted time.Time

	// id and the fields below are used while a link holds the job: its ID on the link, the frame that
	// carries it, and the reply.
	id     uint64
	frame  uint64
	sentTo string // address of the node to which the job was last sent
	reply  []byte
	err    *failure.Error
	origin handles.Origin
}

// canceler cancels an operation, whichever component currently holds the operation.
type canceler struct {
	requested atomic.Uint32 // cancelNone, cancelLeave or cancelFinal

	mu          sync.Mutex       // guards the fields below
	cancelLocal func(final bool) // set while the runtime holds the job
	link        *link            // set while a link holds the job
	move        uint64           // counts calls to moveTo, so that a stale cancel function can be detected
	finished    bool             // the job has completed
}

// moveTo records that link l now holds the job. A nil link stands for the runtime or the retry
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

// newJob returns a job for a new operation.
func (r *Router) newJob(op *handles.Operation, shard uint32, deadline time.Time, done op.Completer) *job {
	j, ok := r.jobs.Get().(*job)
	if !ok {
		j = new(job)
	}
	j.router, j.shard = r, shard
	j.op = op
	j.deadline = deadline
	j.done = done
	j.waitCounted = waitBegins(op)
	op.Origin = handles.Origin{Shard: shard}
	if p := op.Passage; p != nil {
		j.hops = p.Hops
		if p.MaybeApplied {
			j.noteLost()
		}
		p.Routed = true
	}
	return j
}

// waitBegins returns the current time if the operation waits for a lock, and otherwise zero. A request with an
// idempotency key does not count, because it must not change.
func waitBegins(op *handles.Operation) time.Time {
	if op.Method != invoke.LockAcquire || op.IdempotencyKey != "" || !op.MayWait() {
		return time.Time{}
	}
	return time.Now()
}

// shortenWait lets a request for a lock wait only for the rest of its time in its next try. The wait stays positive,
// because it selects the request's sequence in a session.
func (j *job) shortenWait(now time.Time) {
	if j.waitCounted.IsZero() {
		return
	}
	if q, ok := j.op.Request.(*quernv1.LockServiceAcquireRequest); ok {
		q.Wait = durationpb.New(max(q.GetWait().AsDuration()-now.Sub(j.waitCounted), time.Millisecond))
		j.waitCounted = now
	}
}

// noteLost records that a try was sent and got no reply. The next owner is told, because the try may have
// crashed a node, or may still arrive.
func (j *job) noteLost() {
	j.maybeApplied = true
	if j.kind == jobOperation {
		j.op.Info = j.op.Info.AsResent()
	}
}

// maybeApplied reports whether an earlier try at an operation may have been applied.
func maybeApplied(op *handles.Operation) bool { return op.Passage != nil && op.Passage.MaybeApplied }

// finish completes the job. The caller must not use the job afterwards.
func (j *job) finish(epoch uint64, err error) {
	if j.canceler != nil && !j.canceler.finish() {
		return
	}
	if j.tries > 0 && err == nil {
		j.router.retryQueue.noteServed(j.shard)
	}
	switch j.kind {
	case jobOpen:
		j.opened(j.session, epoch, err)
		return
	case jobClose:
		j.closed(epoch, err)
		return
	case jobOperation:
	}
	r, done := j.router, j.done
	if j.canceler == nil { // otherwise the caller may still cancel the job
		*j = job{}
		r.jobs.Put(j)
	}
	done.Completed(epoch, err)
}

// finish marks the job as completed, and reports whether this is the first call.
func (w *canceler) finish() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	first := !w.finished
	w.finished = true
	w.cancelLocal = nil
	w.link = nil
	return first
}

// dropRawRequest drops the reference to the encoded request, whose buffer is about to be reused.
func (j *job) dropRawRequest() {
	if j.op != nil && j.op.Passage != nil {
		j.op.Passage.Request = nil
	}
}

// repeatable reports whether the job can be retried without being applied twice. Opening a
// session is repeatable because an unused session expires.
func (j *job) repeatable() bool {
	return j.kind != jobOperation || j.op.Session.ID != "" || j.op.IdempotencyKey != "" || !j.op.Method.Write
}

// localError returns the error with which this node should fail the job. It returns
// OUTCOME_UNKNOWN if an earlier try may have been applied, and err otherwise.
func (j *job) localError(err *failure.Error) *failure.Error {
	if !j.maybeApplied || j.kind != jobOperation || !j.op.Method.Write {
		return err
	}
	seemsWithdrawn := err.Reason == failure.Canceled && j.op.Method == invoke.GrainWriteSlow // to the server of a waiting call
	if err.Outcome() == failure.Unknown && !seemsWithdrawn {
		return err
	}
	return failure.New(failure.OutcomeUnknown, "the operation may have been applied; the last attempt failed: %s", err.Message)
}

// ownerError is like localError for an error from the shard's owner. Errors that the shard records
// as the operation's result are returned unchanged.
func (j *job) ownerError(err *failure.Error) *failure.Error {
	if wire.Recorded(err.Reason) {
		return err
	}
	return j.localError(err)
}

// noteRefusal records that a node refused the job because that node does not serve the shard, and
// sets the time of the next try.
func (j *job) noteRefusal(r *Router, who string, err error) {
	j.refusedBy, j.refusedEpoch = who, r.table.at(j.shard).owner.Epoch
	if who == r.self {
		j.refusedEpoch, _ = r.local.Serving(j.shard)
	}
	j.renewRetryTime(time.Now())
	j.tries++
	pause := backoff.Delay(j.tries-1, minRetryDelay, maxRetryDelay)
	if e, ok := errors.AsType[*failure.Error](err); ok {
		pause = max(pause, min(e.RetryAfter, maxRetryDelay))
	}
	j.retryAt = time.Now().Add(backoff.Jitter(pause))
}

// renewRetryTime resets the job's time budget in the retry queue if the job has been out of the
// queue for more than retryTimeReset.
func (j *job) renewRetryTime(now time.Time) {
	if !j.dequeuedAt.IsZero() && now.Sub(j.dequeuedAt) > retryTimeReset {
		j.retryUntil, j.tries = time.Time{}, 0
	}
	j.dequeuedAt = time.Time{}
}

// submitLocal submits the job to the local runtime.
func (j *job) submitLocal() {
	r := j.router
	switch {
	case j.kind == jobOpen:
		r.local.OpenSession(j.shard, func(id string, epoch uint64, err error) {
			j.session = id
			j.Completed(epoch, err)
		})
	case j.kind == jobClose:
		r.local.CloseSession(j.shard, j.session, j.Completed)
	case j.canceler == nil:
		r.local.Submit(j.op, j.deadline, j)
	default:
		move := j.canceler.moveTo(nil)
		j.canceler.setCancelLocal(move, r.local.SubmitWait(j.op, j.deadline, j))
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
func (j *job) Completed(epoch uint64, err error) {
	if err == nil || !isNotOwner(err) {
		if e, ok := errors.AsType[*failure.Error](err); ok && j.maybeApplied {
			err = j.ownerError(e)
		}
		j.finish(epoch, err)
		return
	}
	r := j.router
	if j.hops > 0 {
		j.finish(epoch, r.explain(j.shard, err))
		return
	}
	j.noteRefusal(r, r.self, err)
	r.requeue(j)
}

// cancel cancels the operation. The argument final means that the client will not retry the
// operation.
func (j *job) cancel(final bool) {
	request := cancelLeave
	if final {
		request = cancelFinal
	}
	w := j.canceler
	w.requested.Store(request)
	w.mu.Lock()
	cancelLocal, link, finished := w.cancelLocal, w.link, w.finished
	w.mu.Unlock()
	switch {
	case finished:
	case cancelLocal != nil:
		cancelLocal(final)
	case link != nil:
		link.cancel(j, final)
	case j.router.retryQueue.remove(j):
		j.finish(0, j.localError(errCanceled))
	}
}

// canceled reports whether the caller has canceled the job.
func (j *job) canceled() bool { return j.canceler != nil && j.canceler.requested.Load() != cancelNone }

// handleAnswer completes the job with the owner's reply, or handles the owner's error.
func (j *job) handleAnswer() {
	r := j.router
	switch {
	case j.abandoned:
		return
	case j.err != nil:
		r.handleRefusal(j)
		return
	}
	if j.kind == jobOperation {
		j.op.Origin = j.origin
		if j.op.Passage != nil {
			j.op.Passage.Reply = j.reply
		} else if err := codec.Unmarshal(j.reply, j.op.Reply); err != nil {
			j.finish(0, failure.Wrap(err, failure.OutcomeUnknown, "cannot decode reply: %v", err))
			return
		}
	}
	j.finish(j.origin.Epoch, nil)
}

// handleRefusal handles an error from the node to which a job was sent. It requeues the job if
// that node does not own the shard, or if the method has a slow handler and must be called as a
// slow write. Any other error fails the job.
func (r *Router) handleRefusal(j *job) {
	e := j.err
	r.learn(e.Owner)
	if e.Reason == failure.Slow && j.kind == jobOperation && j.op.Method == invoke.GrainWrite && j.op.Passage == nil {
		j.op.Method = invoke.GrainWriteSlow // for an operation from the network, the client switches to the slow method itself
		r.requeue(j)
		return
	}
	again := elsewhere(e)
	if again && j.hops == 0 && r.ctx.Err() == nil {
		j.noteRefusal(r, j.sentTo, e)
		r.requeue(j)
		return
	}
	if j.kind == jobOperation {
		j.op.Origin = j.origin
	}
	var err error = j.ownerError(e)
	if again {
		err = r.explain(j.shard, err)
	}
	j.finish(j.origin.Epoch, err)
}

// outsideWindow reports whether the job is exempt from the stream's window.
func (j *job) outsideWindow() bool { return j.kind == jobOperation && j.op.MayWait() }

// size estimates the job's memory use in bytes.
func (j *job) size() int {
	if j.kind != jobOperation {
		return 64
	}
	return 256 + proto.Size(j.op.Request) + j.op.Info.Size()
}

// expired reports whether the deadline has passed.
func (j *job) expired(now time.Time) bool { return !j.deadline.IsZero() && now.After(j.deadline) }

// jobList is a first-in, first-out list.
type jobList struct {
	first, last *job
	n, bytes    int
}

func (l *jobList) push(j *job) {
	j.next = nil
	if l.last == nil {
		l.first = j
	} else {
		l.last.next = j
	}
	l.last = j
	l.n++
	l.bytes += j.bytes
}

func (l *jobList) pop() *job {
	j := l.first
	if j == nil {
		return nil
	}
	l.first = j.next
	if l.first == nil {
		l.last = nil
	}
	j.next = nil
	l.n--
	l.bytes -= j.bytes
	return j
}
