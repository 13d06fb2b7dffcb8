package routing

import (
	"cmp"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
)

const (
	// maxRetryTasks and maxRetryBytes limit the size of the retry queue.
	maxRetryTasks = 16_384
	maxRetryBytes = 16 << 20
	// pollShare divides both limits for polls. A move fails all polls of a shard at once, and they
	// must leave room for writes. The client of a rejected poll sends it again.
	pollShare = 4
	// retryPoll is the interval at which the router checks whether the local runtime has started
	// serving the shard of a queued task. Changes to the table are signaled instead of polled.
	retryPoll = 10 * time.Millisecond
)

// retryQueue holds the tasks whose shard is not currently served by any node.
type retryQueue struct {
	wake chan struct{} // capacity 1

	mu     sync.Mutex // guards the fields below
	tasks  taskList
	closed bool
}

// signal makes runRetries check the queue.
func (h *retryQueue) signal() {
	select {
	case h.wake <- struct{}{}:
	default:
	}
}

// add appends a task and reports whether there was room for the task. If the task was added, the
// caller must not use the task afterwards.
func (h *retryQueue) add(t *task) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	share := 1
	if t.kind == taskOperation && t.op.Method == handles.GrainPoll {
		share = pollShare
	}
	if h.closed || h.tasks.n >= maxRetryTasks/share || h.tasks.bytes+t.bytes > maxRetryBytes/share {
		return false
	}
	h.tasks.push(t)
	if h.tasks.n == 1 {
		h.signal()
	}
	return true
}

// take removes and returns the tasks for which the given function returns true.
func (h *retryQueue) take(want func(*task) bool) []*task {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.tasks.n == 0 {
		return nil
	}
	return h.tasks.remove(want)
}

// drain closes the queue and returns its tasks.
func (h *retryQueue) drain() []*task {
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	return h.take(func(*task) bool { return true })
}

// remove removes a task and reports whether it was in the queue.
func (h *retryQueue) remove(t *task) bool {
	return len(h.take(func(other *task) bool { return other == t })) > 0
}

func (h *retryQueue) count() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.tasks.n
}

// requeue adds a task to the retry queue. It fails the task instead if the task was canceled or
// has waited too long, if the queue is full, or if the router is stopping.
func (r *Router) requeue(t *task) {
	t.dropRawRequest()
	if t.kind == taskOperation {
		t.op.Origin = handles.Origin{Shard: t.shard}
	}
	now := time.Now()
	if t.retryUntil.IsZero() {
		t.retryUntil = now.Add(maxRetryTime)
		if !t.deadline.IsZero() && t.deadline.Before(t.retryUntil) {
			t.retryUntil = t.deadline
		}
		t.bytes = t.size()
		r.startRetries.Do(func() { r.spawn(r.runRetries) })
		r.counts.queued.Inc()
	}
	w := t.canceler
	if w != nil {
		w.moveTo(nil)
	}
	switch {
	case t.canceled():
		t.finish(0, t.localError(errCanceled))
	case r.ctx.Err() != nil || r.noWaits.Load():
		t.finish(0, t.localError(r.stopping()))
	case !now.Before(t.retryUntil) || !r.retryQueue.add(t):
		r.reject(t)
	case r.noWaits.Load() && r.retryQueue.remove(t): // EndWaits was called in the meantime
		t.finish(0, t.localError(r.stopping()))
	case w != nil && w.requested.Load() != cancelNone && r.retryQueue.remove(t): // the task was canceled in the meantime
		t.finish(0, t.localError(errCanceled))
	}
}

// reject fails a task with MOVING because no node served its shard in time.
func (r *Router) reject(t *task) {
	r.counts.rejected.Inc()
	t.finish(0, r.explain(t.shard, t.localError(r.noOwner(t.shard))))
}

// noOwner returns the error for a shard to which this node has no route. The reason is always MOVING,
// because another node may have a route.
func (r *Router) noOwner(shard uint32) *failure.Error {
	if err := r.excluded(failure.Moving); err != nil {
		return err
	}
	return failure.New(failure.Moving, "no node is serving shard %d; try again", shard).After(movingRetry)
}

// stopping returns the error for an operation that would have to wait after EndWaits or Stop.
func (r *Router) stopping() *failure.Error { return cmp.Or(r.excluded(failure.Stopping), errStopping) }

// excluded returns an error that says why this node may not take part in the cluster, or nil if it may.
func (r *Router) excluded(reason failure.Reason) *failure.Error {
	if r.cfg.Excluded == nil {
		return nil
	}
	why := r.cfg.Excluded()
	if why == nil {
		return nil
	}
	return failure.New(reason, "node %s neither serves nor forwards calls: %v", r.self, why).After(movingRetry)
}

// runRetries routes queued tasks as soon as a node serves their shard.
func (r *Router) runRetries() {
	timer := time.NewTimer(retryPoll)
	defer timer.Stop()
	for {
		select {
		case <-r.retryQueue.wake:
		case <-timer.C:
		case <-r.ctx.Done():
			for _, t := range r.retryQueue.drain() {
				t.finish(0, t.localError(r.stopping()))
			}
			return
		}
		now := time.Now()
		for _, t := range r.retryQueue.take(func(t *task) bool { return !now.Before(t.retryUntil) || r.ready(t, now) }) {
			if !now.Before(t.retryUntil) && !r.ready(t, now) {
				r.reject(t)
				continue
			}
			t.dequeuedAt = now
			r.route(t)
		}
		r.flush()
		if timer.Stop(); r.retryQueue.count() > 0 {
			timer.Reset(retryPoll)
		}
	}
}

// ready reports whether a queued task can be routed now. It does not block.
func (r *Router) ready(t *task, now time.Time) bool {
	if t.canceled() {
		return true
	}
	if epoch, ok := r.local.Serving(t.shard); ok {
		return t.refusedBy != r.self || epoch != t.refusedEpoch || !now.Before(t.retryAt)
	}
	to := r.table.at(t.shard)
	if to.peer == nil {
		return false
	}
	if to.peer.link.Load() == nil {
		to.peer.connect()
		return false
	}
	return t.refusedBy != to.peer.addr || to.owner.Epoch != t.refusedEpoch || !now.Before(t.retryAt)
}

// route runs a task locally or forwards it to the owner of its shard.
func (r *Router) route(t *task) {
	switch {
	case t.canceled():
		t.finish(0, t.localError(errCanceled))
	case r.Serving(t.shard):
		t.submitLocal()
	default:
		r.forwardUnflushed(t)
	}
}

// forward sends a task to its shard's owner.
func (r *Router) forward(t *task) {
	if l := r.forwardUnflushed(t); l != nil {
		l.signal()
	}
}

// forwardUnflushed adds a task to the next frame for its shard's owner, or requeues the task.
// forwardUnflushed returns the link whose writer the caller must signal, or nil.
func (r *Router) forwardUnflushed(t *task) *link {
	to := r.table.at(t.shard)
	if t.hops >= MaxHops || to.peer == nil {
		r.requeueOrReject(t)
		return nil
	}
	l := to.peer.link.Load()
	if l == nil {
		to.peer.connect()
		r.requeueOrReject(t)
		return nil
	}
	l.mu.Lock()
	refused := l.enqueue(t)
	l.unlock()
	if refused != nil {
		r.handleNotQueued(t, refused)
		return nil
	}
	return l
}

// handleNotQueued retries or fails a task that a link did not accept.
func (r *Router) handleNotQueued(t *task, refused *failure.Error) {
	if refused == errBroken {
		r.requeueOrReject(t)
		return
	}
	t.finish(0, t.localError(refused))
}

// requeueOrReject requeues a task that cannot be forwarded right now. A task that came from
// another node is rejected instead, so that the sending node requeues the task.
func (r *Router) requeueOrReject(t *task) {
	if t.hops == 0 {
		r.requeue(t)
		return
	}
	t.finish(0, r.explain(t.shard, t.localError(
		failure.New(failure.NotOwner, "this node does not own shard %d", t.shard).After(minRetryDelay))))
}

// flush signals the writers of all links.
func (r *Router) flush() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.peers {
		if l := p.link.Load(); l != nil {
			l.signal()
		}
	}
}

// forwardList forwards a list of operations for one shard, locking the link only once.
func (r *Router) forwardList(first *op.Submission, shard uint32) {
	to := r.table.at(shard)
	var l *link
	if to.peer != nil {
		l = to.peer.link.Load()
	}
	var (
		back    taskList
		reasons []*failure.Error
	)
	if l != nil {
		l.mu.Lock()
	}
	for s := first; s != nil; {
		next := s.Next
		s.Next = nil
		t := r.newTask(&s.Op, shard, s.Deadline, s.Done)
		refused := errBroken
		if l != nil && t.hops < MaxHops {
			refused = l.enqueue(t)
		}
		if refused != nil {
			back.push(t)
			reasons = append(reasons, refused)
		}
		s = next
	}
	if l != nil {
		l.unlock()
		l.signal()
	} else if to.peer != nil {
		to.peer.connect()
	}
	for i := 0; back.first != nil; i++ {
		r.handleNotQueued(back.pop(), reasons[i])
	}
}
