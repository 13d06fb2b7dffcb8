package actors

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/storage"
)

// epochRaiser raises epochs in the store, for many shards at a time, and retries until the store
// responds.
type epochRaiser struct {
	rt   *Runtime
	wake chan struct{}

	mu    sync.Mutex
	queue []raiseRequest
	since time.Time // when the oldest request was queued; zero if there is none
	err   error     // the error of the last attempt
}

// raiseRequest is the request of one shard for a new epoch. If raise.From is zero, the request is
// repeated with higher epochs until the requested epoch is above the store's epoch. Otherwise the
// request is a compare-and-set, and a different epoch in the store means that the shard is lost.
type raiseRequest struct {
	activation *activation
	raise      storage.Raise
}

// The delay between attempts doubles from raisePause to raisePauseMax.
const (
	raisePause    = 10 * time.Millisecond
	raisePauseMax = time.Second
)

// epochTimeout is the longest time that calls wait for their shard's epoch.
const epochTimeout = 5 * time.Second

func (r *epochRaiser) enqueue(requests ...raiseRequest) {
	r.mu.Lock()
	r.queue = append(r.queue, requests...)
	if r.since.IsZero() {
		r.since = time.Now()
	}
	r.mu.Unlock()
	signal(r.wake)
}

func (r *epochRaiser) raiseAll(ctx context.Context) {
	wait := raisePause
	for receive(ctx, r.wake) {
		r.mu.Lock()
		requests := r.queue
		r.queue = nil
		r.mu.Unlock()
		again, err := r.raise(ctx, requests)
		r.attempted(err)
		if err == nil {
			wait = raisePause
		} else {
			r.rt.log.WarnContext(ctx, "cannot raise epochs in the store, so shards are not served; retrying", slog.Int("shards", len(again)), slog.Any("err", err))
			if !pause(ctx, wait, nil) {
				return
			}
			wait = min(2*wait, raisePauseMax)
		}
		if len(again) > 0 {
			r.enqueue(again...)
		}
	}
}

// attempted records the result of an attempt.
func (r *epochRaiser) attempted(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err = err; err != nil {
		return
	}
	r.since = time.Time{}
	if len(r.queue) > 0 {
		r.since = time.Now()
	}
}

// refuseDeferred returns STORE_UNAVAILABLE to the calls that wait for an epoch, if the store has not
// responded within epochTimeout.
func (r *epochRaiser) refuseDeferred(now time.Time) {
	r.mu.Lock()
	late, why := !r.since.IsZero() && now.Sub(r.since) >= epochTimeout, r.err
	if late {
		r.since = now
	}
	r.mu.Unlock()
	if !late {
		return
	}
	err := failure.New(failure.StoreUnavailable, "the store is not responding; nothing was done")
	if why != nil {
		err = failure.Wrap(why, failure.StoreUnavailable, "the store is not responding; nothing was done: %v", why)
	}
	err = err.After(refusedRetryAfter)
	for _, s := range r.rt.shards {
		s.box.post(func() {
			if s.ownership.phase == raising {
				s.ownership.deferred.fail(err)
			}
		})
	}
}

// raise calls the store once and returns the requests to retry.
func (r *epochRaiser) raise(ctx context.Context, requests []raiseRequest) ([]raiseRequest, error) {
	raises := make([]storage.Raise, len(requests))
	for i, q := range requests {
		raises[i] = q.raise
	}
	results, err := r.rt.store.Raise(ctx, raises)
	if err != nil {
		return requests, err
	}
	var again []raiseRequest
	for i, result := range results {
		q := requests[i]
		if result.Unknown {
			again, err = append(again, q), result.Err
			q.activation.post(func() { q.activation.owner.ownership.postponeLiveRaise(result) })
			continue
		}
		if !result.OK && q.raise.From == 0 {
			q.raise.Epoch = result.Epoch + 1
			again = append(again, q)
			continue
		}
		q.activation.post(func() { q.activation.owner.ownership.raised(q.raise.Epoch, result) })
	}
	return again, err
}

// RaiseEpochs ends the current activation of every serving shard. It is meant for a node that was
// unable to prove its ownership for a while. Operations in progress get OUTCOME_UNKNOWN. Later
// operations wait for at most 5 s, and then get STORE_UNAVAILABLE. Each shard raises its epoch with
// a compare-and-set, and reloads its states. If another node has raised a shard's epoch in the
// meantime, this node loses the shard. RaiseEpochs does not wait for the shards to raise their
// epochs or reload.
func (r *Runtime) RaiseEpochs(why error) {
	err := failure.Wrap(why, failure.OutcomeUnknown, "the store was temporarily unreachable; the operation may have been applied")
	for _, s := range r.shards {
		s.box.post(func() { s.ownership.reload(err) })
	}
}
