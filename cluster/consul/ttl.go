package consul

import (
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/cluster"
)

// An agent renews no check while it writes to the servers, which it does for each registration. If that write outlasts
// the TTL, the check expires. Reviving the check is another such write, so the member could never join. A member
// therefore registers with a long TTL, and then again with the usual one if the first registration was quick. The TTL
// affects how soon a failure is noticed, but no lease depends on it.

const (
	// slowTTL lasts for a registration, the opening of a session and a read, if each write takes 2 s and waits for another.
	slowTTL = 15 * time.Second
	// slowWrite is the duration from which a write counts as slow.
	slowWrite = time.Second
	// slowFor is the pause before the next try to restore the usual TTL, unless a quick write ends it sooner.
	slowFor = 30 * time.Second
)

// register applies the given function to the member as it was last registered, and registers the result.
func (a *Authority) register(ctx context.Context, what string, change func(self *cluster.Member)) error {
	a.registering.Lock()
	defer a.registering.Unlock()
	a.mu.Lock()
	m := a.self
	a.mu.Unlock()
	change(&m)
	if err := a.registerWith(ctx, what, m, max(slowTTL, a.checkTTL)); err != nil {
		return err
	}
	if a.restoreIsDue() {
		_ = a.registerWith(ctx, what, m, a.checkTTL) // a later KeepAlive tries again
	}
	return nil
}

// noteWrite follows a request that has waited for a write of the servers.
func (a *Authority) noteWrite(ctx context.Context, began time.Time, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case time.Since(began) >= slowWrite || errors.Is(ctx.Err(), context.DeadlineExceeded):
		a.slowUntil = time.Now().Add(slowFor)
	case err == nil:
		a.slowUntil = time.Time{}
	}
}

// restoreIsDue reports whether the check may have the long TTL although writes are not known to be slow.
func (a *Authority) restoreIsDue() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.ttl != a.checkTTL && !time.Now().Before(a.slowUntil)
}

// needsLongTTL reports whether the check may have the usual TTL although an attempt to join was slow.
func (a *Authority) needsLongTTL() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.ttl < slowTTL && a.joinedSlowly
}
