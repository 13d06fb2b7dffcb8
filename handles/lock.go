package handles

import (
	"context"
	"time"

	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var (
	lockAcquires = pool[quernv1.LockServiceAcquireRequest, quernv1.LockServiceAcquireResponse, *quernv1.LockServiceAcquireRequest, *quernv1.LockServiceAcquireResponse]{method: invoke.LockAcquire}
	lockRenewals = pool[quernv1.LockServiceRenewRequest, quernv1.LockServiceRenewResponse, *quernv1.LockServiceRenewRequest, *quernv1.LockServiceRenewResponse]{method: invoke.LockRenew}
	lockReleases = pool[quernv1.LockServiceReleaseRequest, quernv1.LockServiceReleaseResponse, *quernv1.LockServiceReleaseRequest, *quernv1.LockServiceReleaseResponse]{method: invoke.LockRelease}
	lockForces   = pool[quernv1.LockServiceForceReleaseRequest, quernv1.LockServiceForceReleaseResponse, *quernv1.LockServiceForceReleaseRequest, *quernv1.LockServiceForceReleaseResponse]{method: invoke.LockForceRelease}
	lockGets     = pool[quernv1.LockServiceGetRequest, quernv1.LockServiceGetResponse, *quernv1.LockServiceGetRequest, *quernv1.LockServiceGetResponse]{method: invoke.LockGet}
)

// Lock is a handle to a distributed lock. One owner holds the lock at a time, unless [LockOptions]
// specify several permits or a shared hold. Waiters get the lock in first-in, first-out order.
//
// [Lock.Acquire] waits for the lock and returns a [Lease], which renews itself. [Lock.Try] does
// not wait. Use the methods that take a fencing token if the lock must stay held after the process
// that acquired the lock has exited.
//
// Node.Lock and Client.Lock return a Lock. A Lock's methods return errors of type *failure.Error.
// Each method documents the failure reasons that are specific to that method, and package failure
// documents the reasons that any call can return.
type Lock struct {
	to    Invoker
	key   string
	once  string
	guard *Guard
	// byHandler is set while the handle requests the lock for a handler's default owner.
	byHandler bool
}

// NewLock returns a handle to the lock with the given key on a node, a client or another
// [Invoker]. It does no I/O, so an invalid key is reported by the first call.
func NewLock(to Invoker, key string) Lock { return Lock{to: to, key: key} }

// Key returns the lock's key.
func (l Lock) Key() string { return l.key }

// IdempotencyKey returns a copy of the handle whose calls of Renew, Release, ReleaseOwner and ForceRelease carry
// the idempotency key id; see [Counter.IdempotencyKey]. Requests for the lock and the calls of a [Lease] do not
// carry the idempotency key, because the owner that they name already makes those calls safe to retry.
func (l Lock) IdempotencyKey(id string) Lock {
	l.once = id
	return l
}

// DefaultLockTTL is the duration of a lease if LockOptions.TTL is 0.
const DefaultLockTTL = 30 * time.Second

// maxLockWait is the longest wait that a single request can specify.
const maxLockWait = 24 * time.Hour

// LockOptions configure a request for a lock. The zero value requests an exclusive hold with a 30
// s lease, and waits until the context is done.
type LockOptions struct {
	// TTL is the time after which a holder loses the lock if it does not renew its lease. The
	// default is 30 s and the maximum is 24 h.
	TTL time.Duration
	// Wait is how long to wait for the lock, counted from the call. Zero means until the context
	// is done, and a negative value means not at all.
	Wait time.Duration
	// Shared requests the lock in shared mode, in which several owners can hold the lock at the
	// same time, like a read lock.
	Shared bool
	// Permits is the number of exclusive owners that can hold the lock at the same time. The
	// default is 1. All holders and waiters must use the same number of permits.
	Permits uint32
	// Owner is the holder's name, 1 to 128 bytes long. By default each call uses a random name,
	// except that a call from a grain's handler uses the handler's ID. An owner that already holds
	// the lock gets the same token again. Acquisitions are not counted, so a single Release ends
	// the hold.
	//
	// If a handler leaves Owner empty and runs again, the later run takes over the hold at once, with
	// a new token. An earlier run that is still active loses its lease, and its requests for the lock
	// fail with FENCED_TOKEN. A named owner keeps its token.
	Owner string
}

// LockGrant is the result of one request for a lock.
type LockGrant struct {
	// Held is false if the lock was not acquired before the wait expired.
	Held bool
	// Token is the fencing token, or 0 if the lock was not acquired.
	Token uint64
	// Owner is the owner name that the request used: LockOptions.Owner, or a generated name.
	Owner string
	// TTL is the duration of the lease.
	TTL time.Duration
	// Waiters is the number of owners that are waiting for the lock.
	Waiters int
}

// Grant sends a single request for the lock. The caller is responsible for renewing and releasing
// the lock, and for retrying with the same owner if the outcome is unknown. [Lock.Acquire] renews
// and retries automatically.
func (l Lock) Grant(ctx context.Context, o LockOptions) (LockGrant, error) {
	l, o = l.withDefaults(o)
	g, err := l.grantFresh(ctx, o, o.remainingWait(ctx, time.Now()))
	return g.LockGrant, err
}

// claimedGrant is a grant with its claim; see quernv1.LockServiceAcquireResponse.
type claimedGrant struct {
	LockGrant

	claim uint64
}

func (l Lock) grant(ctx context.Context, o LockOptions, wait time.Duration) (claimedGrant, error) {
	k := lockAcquires.get(l.key, "")
	k.request.Key, k.request.Guard = l.key, l.guard.message()
	k.request.Owner = o.Owner
	k.request.Shared = o.Shared
	k.request.Permits = o.Permits
	if l.byHandler {
		k.request.Run = 1 // the handler puts in the number of its run
	}
	d := k.durations()
	k.request.Ttl, k.reply.Ttl = put(&d.ttl, o.TTL), put(&d.granted, 0)
	if wait > 0 {
		k.request.Wait = put(&d.wait, wait)
	}
	if err := l.to.Invoke(ctx, &k.op); err != nil {
		return claimedGrant{}, err
	}
	g := claimedGrant{
		Held: k.reply.GetHeld(), Token: k.reply.GetToken(), Owner: o.Owner,
		TTL: k.reply.GetTtl().AsDuration(), Waiters: int(k.reply.GetWaiters()), claim: k.reply.GetClaim(),
	}
	lockAcquires.put(k)
	return g, nil
}

// Renew restarts the lease of a token with the given ttl, at most 24 h. It fails with NOT_HOLDER
// if the token no longer holds the lock.
func (l Lock) Renew(ctx context.Context, token uint64, ttl time.Duration) error {
	return l.renew(ctx, token, 0, ttl)
}

func (l Lock) renew(ctx context.Context, token, claim uint64, ttl time.Duration) error {
	k := lockRenewals.get(l.key, l.once)
	k.request.Key = l.key
	k.request.IdempotencyKey = l.once
	k.request.Guard = l.guard.message()
	d := k.durations()
	k.request.Token, k.request.Ttl = token, put(&d.ttl, ttl)
	k.request.Claim = claim
	k.reply.Ttl = put(&d.granted, 0)
	if err := l.to.Invoke(ctx, &k.op); err != nil {
		return err
	}
	lockRenewals.put(k)
	return nil
}

// Release ends the hold of a token. It fails with NOT_HOLDER if the token no longer holds the
// lock.
func (l Lock) Release(ctx context.Context, token uint64) error { return l.release(ctx, token, 0, "") }

// ReleaseOwner ends an owner's hold or removes the owner from the queue. It fails with NOT_HOLDER
// if the owner is neither holding nor waiting.
func (l Lock) ReleaseOwner(ctx context.Context, owner string) error {
	return l.release(ctx, 0, 0, owner)
}

func (l Lock) release(ctx context.Context, token, claim uint64, owner string) error {
	k := lockReleases.get(l.key, l.once)
	k.request.Key = l.key
	k.request.IdempotencyKey = l.once
	k.request.Guard = l.guard.message()
	k.request.Token, k.request.Owner = token, owner
	k.request.Claim = claim
	if err := l.to.Invoke(ctx, &k.op); err != nil {
		return err
	}
	lockReleases.put(k)
	return nil
}

// ForceRelease takes the lock away from all holders, grants the lock to the next waiter, and
// returns the number of holds that were ended. The former holders learn of the loss at their next
// renewal; until then, only a [Guard] stops their writes. The reason must be 1 to 512 bytes long.
// The node logs the reason if the request arrives over HTTP or as a unary gRPC call, as requests
// from the quern command do.
//
// Audience: operators.
func (l Lock) ForceRelease(ctx context.Context, reason string) (int, error) {
	k := lockForces.get(l.key, l.once)
	k.request.IdempotencyKey = l.once
	k.request.Key = l.key
	k.request.Guard = l.guard.message()
	k.request.Reason = reason
	if err := l.to.Invoke(ctx, &k.op); err != nil {
		return 0, err
	}
	n := int(k.reply.GetReleased())
	lockForces.put(k)
	return n, nil
}

// LockInfo describes the holders and waiters of a lock.
type LockInfo struct {
	// Permits is the number of exclusive owners that can hold the lock at the same time. It is 0
	// if the lock has no holders and no waiters.
	Permits uint32
	// Holds and Waiters are the numbers of holders and waiters.
	Holds, Waiters int
	// Holders lists the first 1,000 holders, oldest first.
	Holders []LockHolder
	// Queue lists the owner names of the first 1,000 waiters, starting with the next waiter to get
	// the lock.
	Queue []string
}

// LockHolder describes one hold of a lock.
type LockHolder struct {
	Owner  string
	Token  uint64
	Shared bool
	// TTL is the time remaining on the lease.
	TTL time.Duration
}

// Get returns the lock's holders and waiters.
func (l Lock) Get(ctx context.Context) (LockInfo, error) {
	k := lockGets.get(l.key, "")
	k.request.Key = l.key
	if err := l.to.Invoke(ctx, &k.op); err != nil {
		return LockInfo{}, err
	}
	info := LockInfo{Permits: k.reply.GetPermits(), Holds: int(k.reply.GetHolds()), Waiters: int(k.reply.GetWaiters())}
	for _, h := range k.reply.GetHolders() {
		info.Holders = append(info.Holders, LockHolder{h.GetOwner(), h.GetToken(), h.GetShared(), h.GetTtl().AsDuration()})
	}
	for _, w := range k.reply.GetQueue() {
		info.Queue = append(info.Queue, w.GetOwner())
	}
	lockGets.put(k)
	return info, nil
}
