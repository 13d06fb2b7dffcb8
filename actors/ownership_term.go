package actors

import (
	"log/slog"
	"math"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
)

// leaseTerm is one period of ownership of a shard, from a call of Serve until the node stops
// serving the shard. The lease owner and the shard's turns share the atomic fields.
type leaseTerm struct {
	shard      uint32
	firstEpoch uint64 // the epoch with which the term began
	// until is the end of the lease, in nanoseconds by Config.Clock. For a revoked lease, the
	// field holds the constant named revoked.
	until atomic.Int64
	// validToEnd is set if the lease was still valid after the term's last turn. The term's
	// replies may then be sent even after the lease has ended.
	validToEnd atomic.Bool
	// expiredAt is the most recent lease end (see the field "until") that was seen to have passed,
	// or 0 if there is none.
	expiredAt atomic.Int64
	// ended is closed once the term can no longer send replies or write to the store.
	ended chan struct{}
}

const revoked = math.MinInt64

func newLeaseTerm(l Lease) *leaseTerm {
	t := &leaseTerm{shard: l.Shard, firstEpoch: l.Epoch, ended: make(chan struct{})}
	t.until.Store(int64(l.Until))
	return t
}

// extend moves the end of the lease to a later time. A revoked lease stays revoked.
func (t *leaseTerm) extend(until time.Duration) {
	for {
		old := t.until.Load()
		if old == revoked || old >= int64(until) || t.until.CompareAndSwap(old, int64(until)) {
			return
		}
	}
}

// lapse makes the lease expire now. A later extension makes the lease valid again.
func (t *leaseTerm) lapse() {
	for old := t.until.Load(); old != revoked && !t.until.CompareAndSwap(old, 0); old = t.until.Load() {
	}
}

// revoke ends the lease permanently.
func (t *leaseTerm) revoke() { t.until.Store(revoked) }

func (t *leaseTerm) isRevoked() bool { return t.until.Load() == revoked }

// leaseValid reads the clock, and reports whether the shard may reply under the term t. It always
// returns true if t is nil, which means that the runtime has no leases.
func (r *Runtime) leaseValid(t *leaseTerm) bool {
	if t == nil || r.ignoreLeaseEnd {
		return true
	}
	if r.cfg.ConfirmAll {
		return false
	}
	return int64(r.cfg.Clock()) < t.until.Load()
}

// HasLease reports whether this node's lease on a shard is valid now, so that no other node can have
// committed to the shard since the lease term began.
func (r *Runtime) HasLease(shard uint32) bool {
	t := r.shards[shard].ownership.grantedTerm()
	return t != nil && int64(r.cfg.Clock()) < t.until.Load()
}

// leaseCovers reports whether the replies of turns that ran under the term t may be sent. The last
// argument is a reading of Config.Clock from after those turns.
func (r *Runtime) leaseCovers(t *leaseTerm, now time.Duration) bool {
	return (int64(now) < t.until.Load() && !r.cfg.ConfirmAll) || t.validToEnd.Load() || r.ignoreLeaseEnd
}

// onLeaseExpired withholds the replies of the batch, and blocks turns until the lease is extended.
// The term continues, because the renewal may merely be late. The watches end, because their
// topics may now have missed an event.
func (o *ownership) onLeaseExpired() {
	s := o.shard
	s.rt.noteLeaseExpired(o.term)
	s.replies.withhold(s.replies.outgoing.take())
	s.ownershipInDoubt()
}

// noteLeaseExpired records that the lease has ended, unless the lease was extended in the meantime.
func (r *Runtime) noteLeaseExpired(t *leaseTerm) {
	until := t.until.Load()
	if int64(r.cfg.Clock()) < until {
		return
	}
	if t.expiredAt.Swap(until) != until && until != revoked {
		r.log.Warn("replies withheld: the lease has expired", slog.Any("shard", t.shard), slog.Uint64("epoch", t.firstEpoch))
	}
}

// leaseExpired reports whether the lease was seen to have ended, and has not been extended since.
// It does not read the clock.
func (o *ownership) leaseExpired() bool {
	t := o.term
	if t == nil {
		return false
	}
	lapsed := t.expiredAt.Load()
	return lapsed != 0 && lapsed == t.until.Load()
}

// witnessed reports whether the shard is leased, and the store can prove its ownership instead.
func (o *ownership) witnessed() bool { return o.term != nil && o.shard.rt.cfg.Witness != nil }

const movingRetryAfter = 50 * time.Millisecond

var (
	errMoving       = failure.New(failure.Moving, "the key's shard is moving to another node; nothing was done").After(movingRetryAfter)
	errLeaseExpired = failure.New(failure.OutcomeUnknown, "this node may have lost the key's shard before it could reply; the operation may have been applied")
)
