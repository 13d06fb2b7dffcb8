package epochs

import (
	"math"
	"sync/atomic"
	"time"
)

// revoked is the end of a lease that has been revoked.
const revoked = math.MinInt64

// LeaseTerm is one period of ownership of a shard, until the node stops serving the shard. The lease owner and the
// shard's turns share it, so its methods may be called concurrently.
type LeaseTerm struct {
	// FirstEpoch is the epoch with which the term began.
	FirstEpoch uint64
	// Ended is closed by the shard, once the term can no longer send replies or write to the store.
	Ended chan struct{}

	// until is the end of the lease.
	// Invariant: once it is revoked, it never changes.
	until      atomic.Int64
	validToEnd atomic.Bool
	// expiredAt is the most recent value of until that was seen to have passed, or 0 if there is none.
	expiredAt atomic.Int64
}

// NewLeaseTerm returns a term whose lease ends at the given time.
func NewLeaseTerm(epoch uint64, until time.Duration) *LeaseTerm {
	t := &LeaseTerm{FirstEpoch: epoch, Ended: make(chan struct{})}
	t.until.Store(int64(until))
	return t
}

// Extend moves the end of the lease to a later time. A revoked lease stays revoked.
func (t *LeaseTerm) Extend(until time.Duration) {
	for {
		old := t.until.Load()
		if old == revoked || old >= int64(until) || t.until.CompareAndSwap(old, int64(until)) {
			return
		}
	}
}

// Lapse makes the lease expire now. A later extension makes the lease valid again.
func (t *LeaseTerm) Lapse() {
	for {
		old := t.until.Load()
		if old == revoked || t.until.CompareAndSwap(old, 0) {
			return
		}
	}
}

// Revoke ends the lease permanently.
func (t *LeaseTerm) Revoke() { t.until.Store(revoked) }

// Revoked reports whether Revoke has been called.
func (t *LeaseTerm) Revoked() bool { return t.until.Load() == revoked }

// Lasts reports whether the lease is valid at the given time.
func (t *LeaseTerm) Lasts(now time.Duration) bool { return int64(now) < t.until.Load() }

// SetValidToEnd records whether the lease was still valid after the term's last turn. If so, the term's replies
// may be sent even after the lease has ended.
func (t *LeaseTerm) SetValidToEnd(valid bool) { t.validToEnd.Store(valid) }

// NoteExpiry records that the lease has ended, unless it was extended in the meantime. It reports whether this
// is the first notice of that end, and the lease was not revoked.
func (t *LeaseTerm) NoteExpiry(now time.Duration) (first bool) {
	until := t.until.Load()
	if int64(now) < until {
		return false
	}
	return t.expiredAt.Swap(until) != until && until != revoked
}

// Expired reports whether NoteExpiry has seen the end of the lease, which has not been extended since.
func (t *LeaseTerm) Expired() bool {
	at := t.expiredAt.Load()
	return at != 0 && at == t.until.Load()
}

// LeaseRules says how far a node trusts its leases.
type LeaseRules struct {
	Clock func() time.Duration
	// ConfirmAll says that no lease proves anything, so that the store must confirm every reply.
	ConfirmAll bool
	// Distrusted has the effect of ConfirmAll for as long as it is set.
	Distrusted atomic.Bool
	// IgnoreEnd is for tests: replies are sent even after the lease has ended.
	IgnoreEnd bool
}

// Valid reads the clock, and reports whether a shard may reply under a term. A nil term means that the node has
// no leases, and is always valid.
func (r *LeaseRules) Valid(t *LeaseTerm) bool {
	if t == nil || r.IgnoreEnd {
		return true
	}
	return r.Trusts() && t.Lasts(r.Clock())
}

// Trusts reports whether a valid lease proves ownership.
func (r *LeaseRules) Trusts() bool { return !r.ConfirmAll && !r.Distrusted.Load() }

// Covers reports whether the replies of turns that ran under a term may be sent. now is a reading of the clock
// from after those turns.
func (r *LeaseRules) Covers(t *LeaseTerm, now time.Duration) bool {
	return (t.Lasts(now) && r.Trusts()) || t.validToEnd.Load() || r.IgnoreEnd
}
