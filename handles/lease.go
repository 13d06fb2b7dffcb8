package handles

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
)

// maxLeaseMargin limits the safety margin. A lease is considered lost at most this long before it
// expires.
const maxLeaseMargin = 500 * time.Millisecond

// Lease represents a held lock. It renews itself until it is released or lost. Always call
// Release, even if the lease was lost. A Lease is safe for concurrent use. A job that a queue's worker holds is a
// workflow.Lease instead.
//
// Stop the work that the lock protects when the [Lease.Lost] channel is closed. A process that was
// paused, for example by a debugger or because its virtual machine was suspended, notices the loss
// too late. Attach [Lease.Guard] to any write that a former holder must not be able to make.
//
// # Validity
//
// A lease is valid for its TTL, measured from the start of the last successful renewal, minus a
// safety margin. The margin is a tenth of the TTL, up to 500 ms. The node starts measuring the TTL
// only when it receives the renewal request, which is later than the holder starts measuring, so
// network delay does not affect safety. A renewal is sent after a third of the TTL and times out
// after another third. The clocks of this machine and the node must run at nearly the same rate.
type Lease struct {
	lock  Lock
	token uint64
	owner string
	ttl   time.Duration
	claim uint64
	named bool // other calls may use the same owner

	stop  context.CancelFunc // stops the renewals
	lost  chan struct{}
	ended chan struct{} // closed when the renewals have stopped

	mu struct {
		sync.Mutex
		until         time.Time
		over          bool  // the lost channel is closed
		err           error // why the lease was lost
		released      bool
		maybeReleased bool // a release was attempted and its outcome is unknown
		cleaning      bool // the release has continued in the background
	}
}

// newLease returns a lease for a grant and starts renewing it. The argument "started" is the time
// at which the grant was requested.
func newLease(ctx context.Context, lock Lock, g claimedGrant, named bool, started time.Time) *Lease {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	l := &Lease{
		lock: lock, token: g.Token, owner: g.Owner, ttl: g.TTL, claim: g.claim, named: named,
		stop: cancel, lost: make(chan struct{}), ended: make(chan struct{}),
	}
	trusted := l.trust(started)
	go l.keep(ctx, started, trusted)
	return l
}

// Token returns the fencing token. Each grant of a lock has a higher token than all earlier
// grants.
func (l *Lease) Token() uint64 { return l.token }

// Owner returns the name of the holder.
func (l *Lease) Owner() string { return l.owner }

// TTL returns the time after which the lock is freed if no renewal succeeds.
func (l *Lease) TTL() time.Duration { return l.ttl }

// Lost returns a channel that is closed when the lease ends, which happens if it could not be
// renewed in time, the lock was taken away, or Release was called. The channel is closed before
// another owner can acquire the lock. The exceptions are a forced release, and a takeover by a later
// run of the same handler. The holder detects those only at its next renewal.
func (l *Lease) Lost() <-chan struct{} { return l.lost }

// Until returns the time at which the lease ends unless it is renewed. Each renewal makes that
// time later. Work that takes a while to stop should begin stopping before the returned time.
func (l *Lease) Until() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.until
}

// Err returns a *failure.Error that explains why the lease was lost. The error's reason is
// NOT_HOLDER if the lock was taken away, and FENCED_TOKEN if the handle's guard was rejected. Err
// returns nil while the lease is held and after Release.
func (l *Lease) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.err
}

// Release stops the renewals and releases the lock. It tries for 2 s even if ctx is done, so it can
// be deferred with the context of a request or a handler. It fails with NOT_HOLDER if the lock had
// already been taken away. Once Release has succeeded, further calls do nothing.
//
// After any other error, the lock may stay held until the lease expires, and Release can be called
// again. If the owner is a random name, the release also continues in the background for up to a
// minute. A release that has failed never ends a hold that the owner later acquires through the same
// node, client or handler.
//
// If ctx is done and the owner has acquired the lock again meanwhile, Release leaves the hold to
// that later caller, and fails with NOT_HOLDER.
func (l *Lease) Release(ctx context.Context) error {
	l.end(nil)
	l.stop()
	err := l.insist(ctx, l.release)
	if isUnsettled(err) {
		l.followUp(ctx)
	}
	l.awaitRenewals(ctx)
	return err
}

// release makes one attempt to release the lock, unless an earlier attempt has done so.
func (l *Lease) release(ctx context.Context, claim uint64) error {
	l.mu.Lock()
	released := l.mu.released
	l.mu.Unlock()
	if released {
		return nil
	}
	return l.settle(l.lock.unguarded().release(ctx, l.token, claim, ""))
}

// followUp handles a release that has no final result.
func (l *Lease) followUp(ctx context.Context) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.named && !l.mu.cleaning {
		l.mu.cleaning, l.mu.maybeReleased = true, true
		go cleanUp(ctx, l.ttl, func(ctx context.Context) error { return l.release(ctx, 0) })
	}
	if l.mu.maybeReleased {
		doubted.add(l)
	}
}

// awaitRenewals waits until no renewal is in flight, or ctx is done.
func (l *Lease) awaitRenewals(ctx context.Context) {
	select {
	case <-l.ended:
	case <-ctx.Done():
	}
}

// Leave stops the renewals but keeps the lock held for the duration d, at most 24 h, instead of
// releasing the lock. No other owner can acquire the lock during that time, even if this process
// exits. Like Release, it tries for 2 s even if ctx is done. If Leave fails, the lock is freed when
// the lease expires. Release can still be called to free the lock early.
func (l *Lease) Leave(ctx context.Context, d time.Duration) error {
	l.end(nil)
	l.stop()
	return l.insist(ctx, func(ctx context.Context, claim uint64) error {
		l.awaitRenewals(ctx) // a renewal could reset the duration from d to the TTL
		return l.lock.renew(ctx, l.token, claim, d)
	})
}

// settle records the result of a call of Release and returns the error for the caller.
func (l *Lease) settle(err error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err == nil:
		l.mu.released = true
	case errors.Is(err, failure.NotHolder):
		before := l.mu.released || l.mu.maybeReleased
		l.mu.released = true
		if before {
			return nil // an earlier try, whose reply was lost, released the lock
		}
	case failure.OutcomeOf(err) == failure.Unknown:
		l.mu.maybeReleased = true
	}
	return err
}

// end closes the lost channel and records err, unless the lease has already ended.
func (l *Lease) end(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.mu.over {
		l.mu.over, l.mu.err = true, err
		close(l.lost)
	}
}

// renewal is the result of one attempt to renew the lease.
type renewal struct {
	started time.Time
	err     error
}

// keep renews the lease until ctx is done or the lease is lost. Each try runs in its own
// goroutine, so that a try that hangs cannot delay reporting the loss.
func (l *Lease) keep(ctx context.Context, started, trusted time.Time) {
	defer close(l.ended)
	var renewals sync.WaitGroup
	defer renewals.Wait()
	defer l.stop()

	end := time.NewTimer(time.Until(trusted))
	defer end.Stop()
	next := time.NewTimer(time.Until(started.Add(jitter(l.ttl / 3))))
	defer next.Stop()
	results := make(chan renewal, 1)
	var last error
	for {
		select {
		case <-ctx.Done():
			return
		case <-end.C:
			l.end(l.expiredError(last))
			return
		case <-next.C:
			renewals.Go(func() { results <- l.renew(ctx, trusted) })
		case r := <-results:
			switch last = r.err; {
			case r.err == nil:
				trusted = l.trust(r.started)
				end.Reset(time.Until(trusted))
				next.Reset(time.Until(r.started.Add(jitter(l.ttl / 3))))
			case errors.Is(r.err, failure.NotHolder), errors.Is(r.err, failure.FencedToken):
				l.end(r.err)
				return
			default:
				next.Reset(l.pause(r.err))
			}
		}
	}
}

// expiredError returns the error for a lease that could not be renewed in time. The argument is
// the error of the last try, if any.
func (l *Lease) expiredError(last error) error {
	if last == nil {
		return failure.New(failure.OutcomeUnknown, "the lease (TTL %v) was not renewed in time: the node did not respond", l.ttl)
	}
	return failure.Wrap(last, failure.OutcomeUnknown, "the lease (TTL %v) was not renewed in time; the last attempt failed: %v", l.ttl, last)
}

// trust records and returns the time until which the lease is valid. The argument is the time at
// which the last successful grant or renewal was requested.
func (l *Lease) trust(started time.Time) time.Time {
	until := started.Add(l.ttl - min(l.ttl/10, maxLeaseMargin))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.until = until
	return until
}

// renew makes one attempt to renew the lease.
func (l *Lease) renew(ctx context.Context, trusted time.Time) renewal {
	started := time.Now()
	deadline := started.Add(l.ttl / 3)
	if deadline.After(trusted) {
		deadline = trusted
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	return renewal{started, l.lock.Renew(ctx, l.token, l.ttl)}
}

// pause returns how long to wait after a failed renewal. It honors the node's RetryAfter, within
// bounds that leave time for further tries.
func (l *Lease) pause(err error) time.Duration {
	d := min(l.ttl/30, maxPause)
	if e, ok := errors.AsType[*failure.Error](err); ok {
		d = max(d, min(e.RetryAfter, l.ttl/10))
	}
	return jitter(d)
}

// jitter shortens d by a random amount of up to a tenth, so that many clients do not act at the
// same time.
func jitter(d time.Duration) time.Duration {
	if d < 10 {
		return d
	}
	return d - rand.N(d/10)
}
