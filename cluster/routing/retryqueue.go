package routing

import (
	"cmp"
	"container/list"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
)

const (
	// maxRetryJobs and maxRetryBytes limit the size of the retry queue.
	maxRetryJobs  = 16_384
	maxRetryBytes = 16 << 20
	// pollShare divides both limits for polls. A move fails all polls of a shard at once, and they
	// must leave room for writes. The client of a rejected poll sends it again.
	pollShare = 4
	// retryPoll is the interval at which the router checks whether the local runtime has started
	// serving the shard of a queued job. Changes to the table are signaled instead of polled.
	retryPoll = 10 * time.Millisecond
)

// retryQueue holds the jobs whose shard is not currently served by any node.
type retryQueue struct {
	wake chan struct{} // capacity 1

	mu       sync.Mutex             // guards the fields below
	backlogs map[uint32]*backlog    // by shard
	places   map[*job]*list.Element // of all jobs in the backlogs
	bytes    int                    // the sum of their sizes
	closed   bool
}

// signal makes runRetries check the queue.
func (h *retryQueue) signal() {
	select {
	case h.wake <- struct{}{}:
	default:
	}
}

// add appends a job and reports whether there was room for the job. If the job was added, the
// caller must not use the job afterwards.
func (h *retryQueue) add(j *job) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	share := 1
	if j.kind == jobOperation && j.op.Method == invoke.GrainPoll {
		share = pollShare
	}
	if h.closed || len(h.places) >= maxRetryJobs/share || h.bytes+j.bytes > maxRetryBytes/share {
		return false
	}
	if len(h.places) == 0 {
		h.backlogs = make(map[uint32]*backlog)
		h.places = make(map[*job]*list.Element)
		h.signal()
	}
	if h.backlogs[j.shard] == nil {
		h.backlogs[j.shard] = new(backlog)
	}
	h.places[j] = h.backlogs[j.shard].push(j)
	h.bytes += j.bytes
	return true
}

// takeDue removes and returns the jobs that should be routed now, and those whose time has run out.
func (h *retryQueue) takeDue(destinationOf func(shard uint32) destination, now time.Time) (ready, late []*job) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for shard, b := range h.backlogs {
		moreReady, moreLate := b.check(destinationOf(shard), now)
		ready = append(ready, moreReady...)
		late = append(late, moreLate...)
	}
	h.unlink(ready...)
	h.unlink(late...)
	return ready, late
}

// takeAll removes and returns all jobs.
func (h *retryQueue) takeAll() []*job {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := slices.Collect(maps.Keys(h.places))
	h.unlink(all...)
	return all
}

// drain closes the queue and returns its jobs.
func (h *retryQueue) drain() []*job {
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	return h.takeAll()
}

// remove removes a job and reports whether it was in the queue.
func (h *retryQueue) remove(j *job) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.places[j] == nil {
		return false
	}
	h.unlink(j)
	return true
}

// unlink removes jobs that are in the queue. h.mu must be held.
func (h *retryQueue) unlink(jobs ...*job) {
	for _, j := range jobs {
		b := h.backlogs[j.shard]
		b.jobs.Remove(h.places[j])
		if b.jobs.Len() == 0 {
			delete(h.backlogs, j.shard)
		}
		delete(h.places, j)
		h.bytes -= j.bytes
	}
}

// noteServed lets a shard's backlog follow a job that has succeeded after a refusal.
func (h *retryQueue) noteServed(shard uint32) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if b := h.backlogs[shard]; b != nil && !b.refusesUntil.IsZero() {
		b.refusesUntil = time.Time{}
		b.hurry()
	}
}

func (h *retryQueue) count() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.places)
}

// requeue adds a job to the retry queue. It fails the job instead if the job was canceled or
// has waited too long, if the queue is full, or if the router is stopping.
func (r *Router) requeue(j *job) {
	j.dropRawRequest()
	if j.kind == jobOperation {
		j.op.Origin = handles.Origin{Shard: j.shard}
	}
	now := time.Now()
	if j.retryUntil.IsZero() {
		j.retryUntil = now.Add(maxRetryTime)
		if !j.deadline.IsZero() && j.deadline.Before(j.retryUntil) {
			j.retryUntil = j.deadline
		}
		j.bytes = j.size()
		r.startRetries.Do(func() { r.spawn(r.runRetries) })
		r.counts.queued.Inc()
	}
	w := j.canceler
	if w != nil {
		w.moveTo(nil)
	}
	switch {
	case j.canceled():
		j.finish(0, j.localError(errCanceled))
	case r.ctx.Err() != nil || r.noWaits.Load():
		j.finish(0, j.localError(r.stopping()))
	case !now.Before(j.retryUntil) || !r.retryQueue.add(j):
		r.reject(j)
	case r.noWaits.Load() && r.retryQueue.remove(j): // EndWaits was called in the meantime
		j.finish(0, j.localError(r.stopping()))
	case w != nil && w.requested.Load() != cancelNone && r.retryQueue.remove(j): // the job was canceled in the meantime
		j.finish(0, j.localError(errCanceled))
	}
}

// reject fails a job with MOVING because no node served its shard in time.
func (r *Router) reject(j *job) {
	r.counts.rejected.Inc()
	j.finish(0, r.explain(j.shard, j.localError(r.noOwner(j.shard))))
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

// runRetries routes queued jobs as soon as a node serves their shard.
func (r *Router) runRetries() {
	timer := time.NewTimer(retryPoll)
	defer timer.Stop()
	for {
		select {
		case <-r.retryQueue.wake:
		case <-timer.C:
		case <-r.ctx.Done():
			for _, j := range r.retryQueue.drain() {
				j.finish(0, j.localError(r.stopping()))
			}
			return
		}
		now := time.Now()
		ready, late := r.retryQueue.takeDue(r.destinationOf, now)
		for _, j := range late {
			r.reject(j)
		}
		for _, j := range ready {
			j.dequeuedAt = now
			j.shortenWait(now)
			r.route(j)
		}
		r.flush()
		timer.Stop()
		if r.retryQueue.count() > 0 {
			timer.Reset(retryPoll)
		}
	}
}

// destinationOf returns the node that should serve a shard, if this node can reach it. It does not block.
func (r *Router) destinationOf(shard uint32) destination {
	if epoch, ok := r.local.Serving(shard); ok {
		return destination{r.self, epoch}
	}
	to := r.table.at(shard)
	if to.peer == nil {
		return destination{}
	}
	if to.peer.link.Load() == nil {
		to.peer.connect()
		return destination{}
	}
	return destination{to.peer.addr, to.owner.Epoch}
}

// route runs a job locally or forwards it to the owner of its shard.
func (r *Router) route(j *job) {
	switch {
	case j.canceled():
		j.finish(0, j.localError(errCanceled))
	case r.Serving(j.shard):
		j.submitLocal()
	default:
		r.forwardUnflushed(j)
	}
}

// forward sends a job to its shard's owner.
func (r *Router) forward(j *job) {
	if l := r.forwardUnflushed(j); l != nil {
		l.signal()
	}
}

// forwardUnflushed adds a job to the next frame for its shard's owner, or requeues the job.
// forwardUnflushed returns the link whose writer the caller must signal, or nil.
func (r *Router) forwardUnflushed(j *job) *link {
	to := r.table.at(j.shard)
	if j.hops >= MaxHops || to.peer == nil {
		r.requeueOrReject(j)
		return nil
	}
	l := to.peer.link.Load()
	if l == nil {
		to.peer.connect()
		r.requeueOrReject(j)
		return nil
	}
	l.mu.Lock()
	refused := l.enqueue(j)
	l.unlock()
	if refused != nil {
		r.handleNotQueued(j, refused)
		return nil
	}
	return l
}

// handleNotQueued retries or fails a job that a link did not accept.
func (r *Router) handleNotQueued(j *job, refused *failure.Error) {
	if refused == errBroken {
		r.requeueOrReject(j)
		return
	}
	j.finish(0, j.localError(refused))
}

// requeueOrReject requeues a job that cannot be forwarded right now. A job that came from
// another node is rejected instead, so that the sending node requeues the job.
func (r *Router) requeueOrReject(j *job) {
	if j.hops == 0 {
		r.requeue(j)
		return
	}
	j.finish(0, r.explain(j.shard, j.localError(
		failure.New(failure.NotOwner, "this node does not own shard %d", j.shard).After(minRetryDelay))))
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
