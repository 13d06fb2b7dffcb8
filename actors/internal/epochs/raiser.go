package epochs

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/workers"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage"
)

const (
	// The pause between attempts doubles from firstPause to lastPause.
	firstPause = 10 * time.Millisecond
	lastPause  = time.Second
	// raiseTimeout is the longest time that calls wait for their shard's epoch.
	raiseTimeout = 5 * time.Second
)

// Raise is like store.Raise, but rejects each epoch above [Last], whose numbers would wrap around.
func Raise(ctx context.Context, store storage.Store, requests []storage.Raise) ([]storage.Raised, error) {
	asked := slices.Clone(requests)
	for i, q := range requests {
		if q.Epoch > Last {
			asked[i] = storage.Raise{Shard: q.Shard} // the store refuses epoch 0, and reports the shard's epoch
		}
	}
	results, err := store.Raise(ctx, asked)
	if err != nil {
		return nil, err
	}
	for i, q := range requests {
		if q.Epoch > Last {
			results[i].Err = fmt.Errorf("actors: the epoch of shard %d is too large: %d, limit %d", q.Shard, q.Epoch, Last)
		}
	}
	return results, nil
}

// Request is the request of one shard for a new epoch. If From is zero, the request is repeated with higher
// epochs until its epoch is above the store's. Otherwise the request is a compare-and-set, and a different
// epoch in the store means that the shard is lost.
type Request struct {
	storage.Raise

	// Report gets the epoch that was last requested, and the store's result. It is called once more after each
	// result that is Unknown. It runs on the raiser's goroutine.
	Report func(epoch uint64, result storage.Raised)
}

// Raiser raises epochs in the store, for many shards at a time, and retries until the store responds. Its
// methods may be called concurrently.
type Raiser struct {
	store storage.Store
	next  func(found uint64) uint64
	log   *slog.Logger
	wake  chan struct{}

	mu    sync.Mutex
	queue []Request // at most one for each activation
	since time.Time // when the oldest request was queued; zero if there is none
	err   error     // the error of the last attempt
	// failing is when the first of the attempts that have failed in a row ended.
	failing time.Time
}

// NewRaiser returns a Raiser. Requests wait until Run is called. The function next chooses the epoch with which
// a refused request is repeated. If it is nil, that is the store's epoch plus one.
func NewRaiser(store storage.Store, next func(found uint64) uint64, log *slog.Logger) *Raiser {
	if next == nil {
		next = func(found uint64) uint64 { return found + 1 }
	}
	return &Raiser{store: store, next: next, log: log, wake: make(chan struct{}, 1)}
}

// Enqueue adds requests. It never blocks.
func (r *Raiser) Enqueue(requests ...Request) {
	r.mu.Lock()
	r.queue = append(r.queue, requests...)
	if r.since.IsZero() {
		r.since = time.Now()
	}
	r.mu.Unlock()
	wake.Signal(r.wake)
}

// Run serves the requests until ctx ends.
func (r *Raiser) Run(ctx context.Context) {
	pauses := backoff.New(firstPause, lastPause)
	for workers.Receive(ctx, r.wake) {
		r.mu.Lock()
		requests := r.queue
		r.queue = nil
		r.mu.Unlock()
		again, err := r.raise(ctx, requests)
		r.tried(err)
		if err == nil {
			pauses.Reset()
		} else {
			r.log.WarnContext(ctx, "cannot raise epochs in the store, so shards are not served; retrying",
				slog.Int("shards", len(again)), slog.Any("err", err))
			if !pauses.Wait(ctx.Done()) {
				return
			}
		}
		if len(again) > 0 {
			r.Enqueue(again...)
		}
	}
}

// raise calls the store once and returns the requests to retry.
func (r *Raiser) raise(ctx context.Context, requests []Request) (again []Request, _ error) {
	raises := make([]storage.Raise, len(requests))
	for i, q := range requests {
		raises[i] = q.Raise
	}
	results, err := Raise(ctx, r.store, raises)
	if err != nil {
		return requests, err
	}
	for i, result := range results {
		q := requests[i]
		switch {
		case result.Unknown:
			err = result.Err
			again = append(again, q)
			q.Report(q.Epoch, result)
		case !result.OK && q.From == 0 && q.Epoch <= Last:
			q.Epoch = r.next(result.Epoch)
			again = append(again, q)
		default:
			q.Report(q.Epoch, result)
		}
	}
	return again, err
}

// tried records the result of an attempt.
func (r *Raiser) tried(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err == nil {
		r.failing = time.Now()
	}
	r.err = err
	if err != nil {
		return
	}
	r.since = time.Time{}
	if len(r.queue) > 0 {
		r.since = time.Now()
	}
}

// Failure returns an error if all attempts have failed for 5 seconds.
func (r *Raiser) Failure() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err == nil || time.Since(r.failing) < raiseTimeout {
		return nil
	}
	return fmt.Errorf("the node cannot raise epochs in the store: %w", r.err)
}

// Overdue returns STORE_UNAVAILABLE, for the calls that wait for an epoch, each time that the store has not
// responded for another 5 seconds. Otherwise it returns nil.
func (r *Raiser) Overdue(now time.Time) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.since.IsZero() || now.Sub(r.since) < raiseTimeout {
		return nil
	}
	r.since = now
	const text = "the store is not responding; nothing was done"
	if r.err == nil {
		return failure.New(failure.StoreUnavailable, text).After(time.Second)
	}
	return failure.Wrap(r.err, failure.StoreUnavailable, text+": %v", r.err).After(time.Second)
}
