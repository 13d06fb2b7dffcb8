package handles

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
)

// Timing of retries.
const (
	minPause = 20 * time.Millisecond
	// maxPause is the longest pause between tries. It is well below 5 s, because after a shard
	// moves, a waiter must repeat its request within 5 s to keep its position in the queue.
	maxPause = time.Second
)

// handler is the [Invoker] through which a grain's slow handler makes calls. The result of ID
// stays the same if the slow handler runs again.
type handler interface{ ID() string }

// withDefaults returns the handle and the options for one request for the lock.
func (l Lock) withDefaults(o LockOptions) (Lock, LockOptions) {
	if o.TTL == 0 {
		o.TTL = DefaultLockTTL
	}
	if h, ok := l.to.(handler); ok && o.Owner == "" {
		o.Owner = h.ID()
		l.byHandler = true
	}
	if o.Owner == "" {
		o.Owner = rand.Text()
	}
	return l, o
}

// remainingWait returns how much longer the caller may wait for the lock. The argument "began" is
// the time at which the wait started.
func (o LockOptions) remainingWait(ctx context.Context, began time.Time) time.Duration {
	if o.Wait < 0 {
		return 0
	}
	remaining := maxLockWait
	if o.Wait > 0 {
		remaining = min(remaining, o.Wait-time.Since(began))
	}
	if deadline, ok := ctx.Deadline(); ok {
		remaining = min(remaining, time.Until(deadline))
	}
	return max(0, remaining)
}

// Try is like [Lock.Acquire], but does not wait.
func (l Lock) Try(ctx context.Context, o LockOptions) (*Lease, error) {
	o.Wait = -1
	return l.Acquire(ctx, o)
}

// Acquire waits for the lock and returns a lease that renews itself. It fails with
// CONDITION_FAILED if other owners hold the lock for longer than LockOptions.Wait. It fails with
// INVALID_FIELD if the current holders or waiters use a different number of permits, or if the
// owner already has the lock in the other mode (shared or exclusive).
//
// Acquire keeps waiting if a node fails, and usually keeps its position in the queue. The caller
// loses its position if the connection breaks.
//
// If ctx is done or the outcome is unknown, Acquire may have obtained the lock without knowing it,
// so Acquire releases the lock, in the background if that takes more than 100 ms. It skips this
// release in a handler and if the options name an owner, because that owner may hold the lock
// through another call.
func (l Lock) Acquire(ctx context.Context, o LockOptions) (*Lease, error) {
	given := o.Owner != ""
	l, o = l.withDefaults(o)
	l.once = ""
	w := waiting{lock: l, o: o, named: given || l.byHandler, began: time.Now()}
	lease, err := w.run(ctx)
	if err != nil && w.maybeHeld && !w.named {
		l.releaseAbandoned(ctx, o)
	}
	return lease, err
}

// waiting is the state of one Acquire call.
type waiting struct {
	lock  Lock
	o     LockOptions
	began time.Time
	named bool // other calls may use the same owner
	// maybeHeld is true if the owner may hold the lock or have a position in the queue.
	maybeHeld bool
	lastPause time.Duration // before RetryAfter and jitter
}

func (w *waiting) run(ctx context.Context) (*Lease, error) {
	var g claimedGrant
	for {
		started := time.Now()
		var wait time.Duration
		if !g.Held { // otherwise the request could stand in a client, behind the waiters for this very lock
			wait = w.o.remainingWait(ctx, w.began)
		}
		var err error
		g, err = w.lock.grantFresh(ctx, w.o, wait)
		w.maybeHeld = (w.maybeHeld && err != nil) || g.Held || failure.OutcomeOf(err) == failure.Unknown
		switch {
		case g.Held && time.Since(started) <= w.o.TTL/2:
			return newLease(ctx, w.lock, g, w.named, started), nil
		case g.Held:
			// The lock was granted at some point during a long wait, so the lease may already have
			// expired. Repeating the request as the same owner restarts the lease.
			continue
		case err == nil:
			err = failure.New(failure.ConditionFailed, "lock %q is held by another owner (%d waiting)", w.lock.key, g.Waiters)
		case ctx.Err() != nil || w.o.Wait < 0 || !shouldRetry(err):
			return nil, err
		}
		if !w.pause(ctx, err) {
			return nil, err
		}
	}
}

// shouldRetry reports whether repeating the request soon may give a different result. A retry is
// safe because it uses the same owner name.
func shouldRetry(err error) bool {
	e, ok := errors.AsType[*failure.Error](err)
	return ok && (e.Retryable() || e.Reason == failure.OutcomeUnknown)
}

// pause waits before the next try. It returns false if the caller's wait has expired or would
// expire during the pause.
func (w *waiting) pause(ctx context.Context, err error) bool {
	w.lastPause = backoff.Grow(w.lastPause, minPause, maxPause)
	d := w.lastPause
	if e, ok := errors.AsType[*failure.Error](err); ok {
		d = max(d, min(e.RetryAfter, maxPause))
	}
	d = jitter(min(d, max(minPause, w.o.TTL/4)))
	if w.o.remainingWait(ctx, w.began) <= d {
		return false
	}
	return wake.After(d, ctx.Done())
}
