//go:build long

package peers

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// peerSession is the duration of the lease or session under which a caller holds its locks, in
// systems that need such a lease or session. The duration is longer than any run, so the lease or
// session never has to be renewed.
const peerSession = 24 * time.Hour

// Locks is one system's locks, as used by a fixed number of callers. Each caller holds at most one
// lock, and has at most one call in flight.
type Locks interface {
	// Take acquires a lock without waiting. It returns false if the lock is already held.
	Take(ctx context.Context, caller int, key string) (bool, error)
	// Give releases the lock that the caller took. It returns false if the caller no longer holds
	// the lock.
	Give(ctx context.Context, caller int, key string) (bool, error)
}

// ErrLock means that a caller failed to acquire a lock or lost a lock, although no other caller
// uses that lock.
var ErrLock = errors.New("peers: a caller failed to acquire or keep a lock that no other caller uses")

// LoadLocks runs a closed loop in which each caller acquires and releases a random lock from its
// own share of the keys. LoadLocks returns the cycles per second.
func LoadLocks(locks Locks, callers int, keys []string, d time.Duration) (float64, error) {
	return loop(callers, d, func(chance *rand.Rand, caller int) func() (int, error) {
		share := (len(keys) - caller + callers - 1) / callers
		return func() (int, error) {
			key := keys[caller+callers*chance.IntN(share)]
			held, err := locks.Take(context.Background(), caller, key)
			if err == nil && held {
				held, err = locks.Give(context.Background(), caller, key)
			}
			if err == nil && !held {
				err = fmt.Errorf("%w: %s of caller %d", ErrLock, key, caller)
			}
			return 1, err
		}
	})
}

// QuernLocks implements Locks with Quern. One request acquires a lock, with a new owner and a
// lease of 30 s. A second request releases the lock with the fencing token.
type QuernLocks struct {
	to     handles.Invoker
	tokens []uint64 // indexed by caller
}

// NewQuernLocks returns locks that are called through an invoker.
func NewQuernLocks(to handles.Invoker, callers int) *QuernLocks {
	return &QuernLocks{to: to, tokens: make([]uint64, callers)}
}

// Take implements Locks.
func (l *QuernLocks) Take(ctx context.Context, caller int, key string) (bool, error) {
	g, err := handles.NewLock(l.to, key).Grant(ctx, handles.LockOptions{Wait: -1})
	if g.Held {
		l.tokens[caller] = g.Token
	}
	return g.Held, err
}

// Give implements Locks.
func (l *QuernLocks) Give(ctx context.Context, caller int, key string) (bool, error) {
	err := handles.NewLock(l.to, key).Release(ctx, l.tokens[caller])
	if errors.Is(err, failure.NotHolder) {
		return false, nil
	}
	return err == nil, err
}

// LoadHandOver makes callers wait for one lock, acquire it and release it, until d has passed.
// LoadHandOver returns the handovers per second. A handover is a grant to any caller other than
// the previous holder.
func LoadHandOver(to handles.Invoker, waiters int, key string, d time.Duration) (float64, error) {
	var seen witness
	lock := handles.NewLock(to, key)
	return loop(waiters, d, func(_ *rand.Rand, caller int) func() (int, error) {
		o := handles.LockOptions{Owner: "waiter-" + strconv.Itoa(caller), Wait: time.Minute}
		return func() (int, error) {
			g, err := lock.Grant(context.Background(), o)
			if err == nil && !g.Held {
				err = fmt.Errorf("peers: %s was not handed over within %v", key, o.Wait)
			}
			if err != nil {
				return 0, err
			}
			handed, err := seen.enter(int64(caller)+1, g.Token)
			if err != nil {
				return 0, err
			}
			return handed, lock.Release(context.Background(), g.Token)
		}
	})
}

// A witness tracks the grants of one lock. Only the lock's holder writes to the witness.
type witness struct {
	holder atomic.Int64
	token  atomic.Uint64
}

// enter checks a grant's token. The result is 1 if the grant is a handover, and 0 if the lock
// returned to its previous holder.
func (w *witness) enter(holder int64, token uint64) (int, error) {
	if last := w.token.Swap(token); token <= last {
		return 0, fmt.Errorf("peers: the token %d was granted after %d", token, last)
	}
	if w.holder.Swap(holder) == holder {
		return 0, nil
	}
	return 1, nil
}
