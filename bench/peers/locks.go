//go:build long

package peers

import (
	"context"
	"errors"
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
