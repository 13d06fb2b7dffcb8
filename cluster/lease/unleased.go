package lease

import "time"

// If the authority is so busy that no lease lasts through the wait, a node with Config.Witness starts to serve a
// shard without a lease. It must then be sure that its raise takes the shard from no node that has one:
//
//  1. It reads the store's epoch. Only the owner of that epoch can be replying.
//  2. A renewal that starts afterwards finds the lock held. The other owner's lease ends within a delay of the result.
//  3. A renewal that starts after that delay finds the lock held too. So a restore of the authority has not given
//     the lock back to the other owner before its lease had ended.
//  4. It raises the epoch by compare-and-set from the epoch that it has read. That fails if any node has got a
//     lease in the meantime, because every new lease needs a raise.
//
// None of the steps depends on how long a request takes.

// unleasedStart is the progress of these steps.
type unleasedStart struct {
	// state is the step that comes next, and notBefore is the earliest start of a request that counts for it.
	state     startState
	notBefore time.Duration
	// storeEpoch is the result of the first step.
	storeEpoch uint64
}

// startState names one of the four steps.
type startState uint8

const (
	readingEpoch startState = iota
	firstRenewal
	secondRenewal
	mayRaise
)

// awaitsRenewal reports whether the next step is a renewal.
func (u *unleasedStart) awaitsRenewal() bool {
	return u.state == firstRenewal || u.state == secondRenewal
}

// lacksOwner reports whether this node holds the lock of a shard that it could serve without a lease, but does not serve.
func (m *Machine) lacksOwner(s *state) bool {
	return m.cfg.Witness && s.wanted && s.held != nil && !s.held.serving && s.confirmed == 0
}

// unleasedIsDue reports whether the first or the last step is due. A shard that has never had an owner has no epoch to
// compare with, and so needs a lease.
func (m *Machine) unleasedIsDue(s *state) bool {
	u := &s.held.unleased
	if !m.lacksOwner(s) || !s.held.lapsed {
		return false
	}
	return (u.state == readingEpoch && m.now >= u.notBefore) || (u.state == mayRaise && u.storeEpoch != 0)
}

// raiseUnleased takes the step that is due. The first step is a raise to the epoch 0, which the store refuses.
func (m *Machine) raiseUnleased(s *state) {
	h := s.held
	r := Raise{Shard: s.shard, unleased: true}
	if h.unleased.state == mayRaise {
		if h.needsEpoch || h.epoch < s.highest {
			m.rewrite(s)
			return
		}
		r.Epoch, r.From = h.epoch, h.unleased.storeEpoch
		h.offered, h.needsEpoch = true, true
	}
	s.pending = m.nextSerial()
	r.serial = s.pending
	m.decide(r)
}

// renewedUnleased notes that a renewal with the given start has found the lock held.
func (m *Machine) renewedUnleased(u *unleasedStart, start time.Duration) {
	switch {
	case !u.awaitsRenewal() || start < u.notBefore:
	case u.state == firstRenewal && !m.omit.secondRenewal:
		u.state, u.notBefore = secondRenewal, m.now+m.cfg.Delay
	default:
		u.state = mayRaise
	}
}

// raisedUnleased handles the outcome of the first or the last step. A refusal reports the store's epoch, and so
// completes the first step anew.
func (m *Machine) raisedUnleased(s *state, r Raise, outcome Outcome, storeEpoch uint64) {
	h := s.held
	switch {
	case h == nil:
	case outcome == Unknown:
		h.unleased, s.retryAt = unleasedStart{}, m.now+m.cfg.Retry
	case outcome == Refused:
		h.unleased = unleasedStart{state: firstRenewal, notBefore: m.now, storeEpoch: storeEpoch}
		if m.omit.firstRenewal {
			m.renewedUnleased(&h.unleased, m.now)
		}
		h.needsEpoch = h.needsEpoch || storeEpoch >= h.epoch
		s.highest = max(s.highest, storeEpoch)
	case r.Epoch == h.epoch:
		m.decide(Serve{Shard: s.shard, Epoch: h.epoch, Inherit: Inherit{Replaces: h.lastServed, Known: h.known}})
		m.decide(Confirm{Shard: s.shard, Epoch: h.epoch, Reason: Lapsed})
		h.unleased, h.lastServed = unleasedStart{}, h.epoch
		s.confirmed, s.memoryEpoch = h.epoch, h.epoch
		s.handedOver = false
	}
}
