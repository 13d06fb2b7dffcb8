package actors

import (
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/storage"
)

// replies delays the replies of a leased shard after their turn or their commit has ended. The
// replies are sent once this node is known to have still owned the shard when the turn or commit
// ended.
type replies struct {
	part
	// Invariant: empty between quanta.
	outgoing    callList      // sent at the end of the quantum if the lease is valid
	unconfirmed []unconfirmed // waiting for the store to confirm the epoch; oldest first
}

func (rs *replies) audit(a *audit) {
	a.require("replies.outgoing", rs.empty())
	for _, u := range rs.unconfirmed {
		a.waiting += u.calls.len()
	}
}

// empty reports whether no reply waits for the end of the quantum.
func (rs *replies) empty() bool { return rs.outgoing.n == 0 }

// reply sends a reply that need not wait for a commit. A leased shard sends the reply at the end of
// the quantum, if the lease is valid then.
func (o *ownership) reply(c *call, err error) {
	switch {
	case o.term != nil && !isNoAnswer(err):
		c.err = err
		o.shard.replies.outgoing.push(c)
	case err == nil:
		c.complete(nil)
	default:
		c.proceed(err)
	}
}

// release sends the replies and events of a quantum if the lease is still valid. One reading of the
// clock is enough for the whole quantum. If the lease is valid now, no other node can have owned the
// shard during the quantum, so the states that the turns read were current.
func (rs *replies) release() {
	s := rs.shard
	if rs.outgoing.n == 0 && !s.awaitsProof() {
		return
	}
	if !s.rt.leases.Valid(s.ownership.term) {
		if s.rt.cfg.Witness != nil && !s.ownership.term.Revoked() {
			rs.confirm()
		} else {
			s.ownership.onLeaseExpired()
		}
		return
	}
	for c := rs.outgoing.pop(); c != nil; c = rs.outgoing.pop() {
		c.proceed(c.err)
	}
	s.ownershipProven()
}

// withhold fails calls that have had their turn, without revealing the states that those turns
// read. Writes get OUTCOME_UNKNOWN, and reads get NOT_OWNER.
func (rs *replies) withhold(calls callList) {
	rs.shard.counts.withheld.Add(uint64(calls.n))
	for c := calls.pop(); c != nil; c = calls.pop() {
		if c.wrote {
			c.complete(errLeaseExpired)
		} else {
			c.complete(errNotOwner)
		}
	}
}

// unconfirmed holds replies and watch heartbeats of a shard without a lease. The replies and
// heartbeats are sent once a check that began after their turns has confirmed the shard's epoch.
type unconfirmed struct {
	check uint64 // the number of the first check that can confirm these replies
	calls waitQueue
	beats []chan<- bool // each receives whether the epoch was confirmed; capacity 1
}

// awaitCheck requests a check, and returns the entry for the replies that wait for that check.
func (rs *replies) awaitCheck() *unconfirmed {
	s := rs.shard
	check := s.ownership.askWitness()
	if n := len(rs.unconfirmed); n == 0 || rs.unconfirmed[n-1].check != check {
		rs.unconfirmed = append(rs.unconfirmed, unconfirmed{check: check})
	}
	return &rs.unconfirmed[len(rs.unconfirmed)-1]
}

// confirm delays the replies of a quantum until the next check. The quantum's events are published
// immediately, because the store has committed the states in those events under this epoch.
func (rs *replies) confirm() {
	s := rs.shard
	s.ownershipProven()
	if rs.outgoing.n == 0 {
		return
	}
	u := rs.awaitCheck()
	for c := rs.outgoing.pop(); c != nil; c = rs.outgoing.pop() {
		u.calls.addReply(&s.waiting, c, c.err)
	}
}

// checked handles the store's response to a check of the shard's epoch.
func (rs *replies) checked(epoch, check uint64, verdict storage.Verdict) {
	s := rs.shard
	switch {
	case verdict.Status == storage.Done:
		rs.releaseConfirmed(check, true, func(c *call) { c.proceed(c.err) })
	case verdict.Status != storage.Fenced:
		rs.releaseConfirmed(check, false, func(c *call) { c.complete(notConfirmed(c, verdict.Err)) })
	case s.transitions.liveRaise != nil || epoch != s.ownership.epoch(): // the store may already have this node's next epoch
		s.ownership.askWitness()
	default:
		s.ownership.onRejected(verdict.Err)
	}
}

// notConfirmed returns the error for a call whose reply the store has failed to confirm.
func notConfirmed(c *call, err error) error {
	if c.wrote {
		return errLeaseExpired
	}
	return failure.Wrap(err, failure.StoreUnavailable, "cannot confirm with the store that this node owns the key's shard: %v", err).After(refusedRetryAfter)
}

// releaseConfirmed completes the calls and heartbeats that waited for the given check or an earlier
// check.
func (rs *replies) releaseConfirmed(check uint64, found bool, answer func(*call)) {
	for len(rs.unconfirmed) > 0 && rs.unconfirmed[0].check <= check {
		u := rs.unconfirmed[0]
		rs.unconfirmed = rs.unconfirmed[1:]
		calls := u.calls.take()
		for c := calls.pop(); c != nil; c = calls.pop() {
			answer(c)
		}
		for _, beat := range u.beats {
			beat <- found
		}
	}
	if len(rs.unconfirmed) == 0 {
		rs.unconfirmed = nil
	}
}

// reset withholds all replies. Heartbeats need no result, because their watches have ended.
func (rs *replies) reset() {
	rs.withhold(rs.outgoing.take())
	for i := range rs.unconfirmed {
		rs.withhold(rs.unconfirmed[i].calls.take())
	}
}
