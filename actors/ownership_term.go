package actors

import (
	"log/slog"
	"time"

	"github.com/quern-io/quern/failure"
)

// HasLease reports whether this node's lease on a shard is valid now, so that no other node can have
// committed to the shard since the lease term began.
func (r *Runtime) HasLease(shard uint32) bool {
	t := r.shards[shard].ownership.grantedTerm()
	return t != nil && t.Lasts(r.cfg.Clock())
}

// onLeaseExpired withholds the replies of the batch, and blocks turns until the lease is extended.
// The term continues, because the renewal may merely be late. The watches end, because their
// topics may now have missed an event.
func (o *ownership) onLeaseExpired() {
	s := o.shard
	if o.term.NoteExpiry(s.rt.cfg.Clock()) {
		s.rt.log.Warn("replies withheld: the lease has expired", slog.Any("shard", s.id), slog.Uint64("epoch", o.term.FirstEpoch))
	}
	s.replies.withhold(s.replies.outgoing.take())
	s.ownershipInDoubt()
}

// leaseExpired reports whether the lease was seen to have ended, and has not been extended since.
// It does not read the clock.
func (o *ownership) leaseExpired() bool { return o.term != nil && o.term.Expired() }

// witnessed reports whether the shard is leased, and the store can prove its ownership instead.
func (o *ownership) witnessed() bool { return o.term != nil && o.shard.rt.cfg.Witness != nil }

const movingRetryAfter = 50 * time.Millisecond

var (
	errMoving       = failure.New(failure.Moving, "the key's shard is moving to another node; nothing was done").After(movingRetryAfter)
	errLeaseExpired = failure.New(failure.OutcomeUnknown, "this node may have lost the key's shard before it could reply; the operation may have been applied")
)
