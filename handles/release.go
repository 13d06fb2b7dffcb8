package handles

import (
	"context"
	"errors"
	"reflect"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
)

// This file ends holds whose callers have stopped waiting. A lock that nobody releases delays all other owners for a
// TTL, so the end of a context must not prevent the release. But an owner that acquires a lock again gets the token that
// it already has, so a release that arrives late must not meet the owner's next hold.

const (
	// releaseGrace is how long Release and Leave try, whatever their context says.
	releaseGrace = 2 * time.Second
	// cleanupGrace is how long a failed Acquire waits for its cleanup, so that the request has been sent if the
	// caller then closes its client.
	cleanupGrace = 100 * time.Millisecond
	// cleanupTimeout bounds the retries in the background.
	cleanupTimeout = time.Minute
)

// insist calls try. If ctx ends that call within releaseGrace, or has already ended, try gets the rest of that time.
// The work of an ended context may have a successor that shares the hold, so that try gets the claim to which it
// must be limited. The claim is 0 otherwise.
func (l *Lease) insist(ctx context.Context, try func(ctx context.Context, claim uint64) error) error {
	if l.named && l.claim == 0 { // the node could not spare a successor
		return try(ctx, 0)
	}
	end := time.Now().Add(releaseGrace)
	if ctx.Err() == nil {
		err := try(ctx, 0)
		interrupted := ctx.Err() != nil || errors.Is(err, failure.DeadlineExceeded)
		if !interrupted || !isUnsettled(err) || !time.Now().Before(end) {
			return err
		}
	}
	ctx, cancel := context.WithDeadline(context.WithoutCancel(ctx), end)
	defer cancel()
	if !l.named {
		return try(ctx, 0)
	}
	return try(ctx, l.claim)
}

// isUnsettled reports whether a call has failed without a final answer from the lock.
func isUnsettled(err error) bool {
	return err != nil && (shouldRetry(err) || failure.OutcomeOf(err) == failure.Unknown)
}

// cleanUp repeats a release until it has a final result, or the lease would have expired. It ignores the end of ctx.
// The owner must be one that does not acquire the lock again.
func cleanUp(ctx context.Context, ttl time.Duration, release func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(ttl, cleanupTimeout))
	defer cancel()
	pauses := backoff.New(4*minPause, maxPause)
	for {
		err := release(ctx)
		closed := errors.Is(err, failure.Stopping) // a client goes to another node by itself, so this is a Node that has closed
		if closed || !shouldRetry(err) || !pauses.Wait(ctx.Done()) {
			return
		}
	}
}

// releaseAbandoned releases the lock in case the owner holds it, or removes the owner from the queue. The release
// continues in the background if it takes longer than cleanupGrace.
func (l Lock) releaseAbandoned(ctx context.Context, o LockOptions) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		cleanUp(ctx, o.TTL, func(ctx context.Context) error { return l.unguarded().ReleaseOwner(ctx, o.Owner) })
	}()
	wake.After(cleanupGrace, done)
}

// holdID identifies a hold within this process.
type holdID struct {
	to    Invoker // nil if the Invoker cannot be compared
	key   string
	owner string
	token uint64
}

func (l Lock) holdID(owner string, token uint64) holdID {
	id := holdID{key: l.key, owner: owner, token: token}
	if reflect.ValueOf(l.to).Comparable() {
		id.to = l.to
	}
	return id
}

// doubtedHolds has the holds for which a release may still be on its way. It belongs to the process, because a Lock is
// a value, and each caller may create its own.
type doubtedHolds struct {
	mu  sync.RWMutex
	ids map[holdID]struct{} // guarded by mu
}

var doubted = doubtedHolds{ids: make(map[holdID]struct{})}

// add records the hold of a lease until that lease has surely expired. A move of the lock can add a second TTL.
func (d *doubtedHolds) add(l *Lease) {
	id := l.lock.holdID(l.owner, l.token)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ids[id] = struct{}{}
	time.AfterFunc(2*l.ttl+cleanupTimeout, func() { d.remove(id) })
}

func (d *doubtedHolds) remove(id holdID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.ids, id)
}

func (d *doubtedHolds) has(l Lock, g LockGrant) bool {
	d.mu.RLock()
	defer d.mu.RUnlock()
	if len(d.ids) == 0 {
		return false
	}
	_, ok := d.ids[l.holdID(g.Owner, g.Token)]
	return ok
}

// grantFresh is like grant, but never returns a hold that a failed [Lease.Release] could still end. It completes that
// release and asks again, which yields a new token.
func (l Lock) grantFresh(ctx context.Context, o LockOptions, wait time.Duration) (claimedGrant, error) {
	g, err := l.grant(ctx, o, wait)
	if !g.Held || !doubted.has(l, g.LockGrant) {
		return g, err
	}
	if err := l.unguarded().Release(ctx, g.Token); err != nil && !errors.Is(err, failure.NotHolder) {
		return claimedGrant{}, err
	}
	doubted.remove(l.holdID(g.Owner, g.Token))
	return l.grant(ctx, o, wait)
}
