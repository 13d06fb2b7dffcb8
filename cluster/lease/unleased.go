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

// proof is the progress of these steps.
type proof struct {
	// step is the number of steps that are complete, and notBefore is the earliest start of the request for the
	// next one.
	step      int
	notBefore time.Duration
	// storeEpoch is the result of the first step.
	storeEpoch uint64
}

const provenStep = 3

// lacksOwner reports whether this node holds the lock of a shard that it could serve without a lease, but does not serve.
func (m *Machine) lacksOwner(s *state) bool {
	return m.cfg.Witness && s.wanted && s.held != nil && !s.held.serving && s.confirmed == 0
}

// proofIsDue reports whether the first or the last step is due. A shard that has never had an owner has no epoch to
// compare with, and so needs a lease.
func (m *Machine) proofIsDue(s *state) bool {
	p := &s.held.proof
	if !m.lacksOwner(s) || !s.held.lapsed {
		return false
	}
	return (p.step == 0 && m.now >= p.notBefore) || (p.step == provenStep && p.storeEpoch != 0)
}

// prove takes the step that is due.
func (m *Machine) prove(s *state) {
	h := s.held
	r := Raise{Shard: s.shard, unleased: true}
	if h.proof.step == provenStep {
		if h.needsEpoch || h.epoch < s.highest {
			m.rewrite(s)
			return
		}
		r.Epoch, r.From = h.epoch, h.proof.storeEpoch
		h.offered, h.needsEpoch = true, true
	}
	s.pending = m.nextSerial()
	r.serial = s.pending
	m.decide(r)
}

// renewed notes that a renewal with the given start has found the lock held.
func (p *proof) renewed(start, now, delay time.Duration) {
	if p.step > 0 && p.step < provenStep && start >= p.notBefore {
		p.step++
		p.notBefore = now + delay
	}
}

// proved handles the outcome of the first or the last step. A refusal reports the store's epoch, and so starts the
// proof again.
func (m *Machine) proved(s *state, r Raise, outcome Outcome, storeEpoch uint64) {
	h := s.held
	switch {
	case h == nil:
	case outcome == Unknown:
		h.proof, s.retryAt = proof{}, m.now+m.cfg.Retry
	case outcome == Refused:
		h.proof = proof{step: 1, notBefore: m.now, storeEpoch: storeEpoch}
		h.needsEpoch = h.needsEpoch || storeEpoch >= h.epoch
		s.highest = max(s.highest, storeEpoch)
	case r.Epoch == h.epoch:
		m.decide(Serve{Shard: s.shard, Epoch: h.epoch, Inherit: Inherit{Replaces: h.lastServed, Known: h.known}})
		m.decide(Confirm{Shard: s.shard, Epoch: h.epoch, Reason: Lapsed})
		h.proof, h.lastServed = proof{}, h.epoch
		s.confirmed, s.memoryEpoch = h.epoch, h.epoch
		s.handedOver = false
	}
}
