package bench

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

const (
	// lockTTL is the duration of the lease that a worker requests. The lease is much longer than
	// one cycle of acquiring and releasing, so that only an abandoned lock expires.
	lockTTL = 30 * time.Second
	// lockWait is how long a worker waits for a lock. If a worker cannot tell after a failure
	// whether it holds a lock, the worker also keeps trying to release that lock for the same
	// time.
	lockWait = 20 * time.Second
)

// lockLedger tracks the holder of each lock in memory, independently of the target. Workers
// register when they acquire a lock, and unregister before they release the lock.
type lockLedger struct{ accounts []lockAccount }

// lockAccount is the ledger's record for one lock.
type lockAccount struct {
	holder atomic.Int64  // the number of the worker that holds the lock, starting at 1; 0 if free
	top    atomic.Uint64 // the highest token granted
	cycles atomic.Int64  // acknowledged releases
	// unknown counts the cycles with an unknown outcome.
	unknown atomic.Int64
}

func newLockLedger(keys int) *lockLedger { return &lockLedger{make([]lockAccount, keys)} }

// enter registers the worker as the holder of lock k, and checks the fencing token of the grant.
func (w *worker) enter(k int, token uint64) {
	a := &w.locks.accounts[k]
	if former := a.holder.Swap(int64(w.id + 1)); former != 0 {
		w.broken.note("%s was granted to worker %d with token %d while worker %d held it", w.keys.name(k), w.id+1, token, former)
	}
	for {
		top := a.top.Load()
		if token <= top {
			w.broken.note("%s was granted with token %d after token %d", w.keys.name(k), token, top)
			return
		}
		if a.top.CompareAndSwap(top, token) {
			return
		}
	}
}

// cycle runs a round of one operation, which acquires a lock and releases it.
func (g *generator) cycle(ctx context.Context, w *worker) (done int64, ok bool) {
	w.failures = w.failures[:0]
	k, _ := g.pick(w) // never runs out of keys, because lock workloads reuse their keys
	w.owners++        // each cycle has another owner
	lock := handles.NewLock(w.target, w.keys.name(k))
	o := handles.LockOptions{TTL: lockTTL, Wait: lockWait, Owner: w.ownerPrefix + strconv.FormatInt(w.owners, 10)}
	grant, err := w.acquire(ctx, lock, o)
	if err != nil {
		w.failures = append(w.failures, err)
		w.cleanUp(ctx, lock, o.Owner, err)
		return 0, true
	}
	w.enter(k, grant.Token)
	// Unregister before sending the release, which may take effect immediately.
	w.locks.accounts[k].holder.Store(0)
	if err := lock.Release(ctx, grant.Token); err != nil {
		w.failures = append(w.failures, err)
		if failure.OutcomeOf(err) == failure.Unknown {
			w.locks.accounts[k].unknown.Add(1)
		}
		w.cleanUp(ctx, lock, o.Owner, err)
		return 0, true
	}
	w.locks.accounts[k].cycles.Add(1)
	return 1, true
}

// acquire requests a lock. If the grant arrives so late that the lease may have expired, the same
// owner requests the lock again, which restarts the lease.
func (*worker) acquire(ctx context.Context, lock handles.Lock, o handles.LockOptions) (handles.LockGrant, error) {
	for {
		began := time.Now()
		grant, err := lock.Grant(ctx, o)
		switch {
		case err != nil:
			return grant, err
		case !grant.Held:
			return grant, failure.New(failure.ConditionFailed, "the lock was not acquired within %v", lockWait)
		case time.Since(began) < lockTTL/2:
			return grant, nil
		}
	}
}

// cleanUp releases any lock that a failed cycle may have left behind, so that other workers need
// not wait for that lock's lease to expire.
func (*worker) cleanUp(ctx context.Context, lock handles.Lock, owner string, err error) {
	if failure.OutcomeOf(err) != failure.Unknown && ctx.Err() == nil {
		return
	}
	_ = retry(context.WithoutCancel(ctx), lockWait, func(ctx context.Context) error { // if the release fails, the lease expires
		err := lock.ReleaseOwner(ctx, owner)
		if errors.Is(err, failure.NotHolder) {
			return nil
		}
		return err
	})
}

// readLock returns the holders and waiters of a lock.
func (g *generator) readLock(ctx context.Context, k int, timeout time.Duration) (handles.LockInfo, error) {
	key := g.keys.name(k)
	return readKey(ctx, key, timeout, handles.NewLock(g.cfg.Target, key).Get)
}

// prepareLocks checks that no other client is using the locks.
func (g *generator) prepareLocks(ctx context.Context) error {
	return g.sweep(ctx, g.cfg.Keys, "prepare", func(ctx context.Context, k int) error {
		info, err := g.readLock(ctx, k, retryTimeoutBefore)
		if err == nil && info.Holds+info.Waiters > 0 {
			err = fmt.Errorf("%w: %s has holders or waiters", ErrKeysUsed, g.keys.name(k))
		}
		return err
	})
}

// verifyLocks checks for holders and waiters that remain after the load. If this run still holds a
// lock whose release was acknowledged, the release counts as lost. A holder or waiter that does
// not belong to the run counts as doubled.
func (g *generator) verifyLocks(ctx context.Context) (t tally, unread int, err error) {
	found, read := make([]tally, g.cfg.Keys), make([]bool, g.cfg.Keys)
	err = g.sweep(ctx, g.cfg.Keys, "check", func(ctx context.Context, k int) error {
		info, err := g.readLock(ctx, k, retryTimeoutAfter)
		if err != nil {
			return err
		}
		found[k], read[k] = g.locks.compare(k, info, g.ownerPrefix()), true
		return nil
	})
	for k := range found {
		if !read[k] {
			t.acked += g.locks.accounts[k].cycles.Load()
			unread++
			continue
		}
		t.acked += found[k].acked
		t.applied += found[k].applied
		t.lost += found[k].lost
		t.doubled += found[k].doubled
	}
	return t, unread, err
}

func (l *lockLedger) compare(k int, info handles.LockInfo, own string) (t tally) {
	a := &l.accounts[k]
	t.acked = a.cycles.Load()
	t.applied = t.acked
	allowed := a.unknown.Load() // a cycle with an unknown outcome may legitimately have left the lock held
	for _, h := range info.Holders {
		switch {
		case !strings.HasPrefix(h.Owner, own):
			t.doubled++
		case allowed > 0:
			allowed--
		default:
			t.lost++
			t.applied--
		}
	}
	for _, owner := range info.Queue {
		if !strings.HasPrefix(owner, own) {
			t.doubled++
		}
	}
	return t
}

// ownerPrefix returns the prefix of all owner names in this run.
func (g *generator) ownerPrefix() string { return "bench:" + g.cfg.Run + ":" }
