package lease

import "time"

// rewrite requests that a new epoch be written into a held lock.
func (m *Machine) rewrite(s *state) {
	h := s.held
	s.pending = m.nextSerial()
	m.decide(Rewrite{
		Shard: s.shard, Index: h.index, Session: m.session,
		Value: Value{Epoch: m.nextEpoch(s), Owner: m.cfg.Incarnation}, serial: s.pending,
		known: s.highest, fresh: true,
	})
}

// Rewritten handles the outcome of a rewrite. If the outcome is Done, index is the lock's new
// index. After any other outcome the node does not know the lock's state until it has read the lock.
func (m *Machine) Rewritten(at time.Duration, r Rewrite, outcome Outcome, index uint64) []Decision {
	return m.on(at, r.Shard, func(s *state) {
		h := s.held
		switch {
		case !s.takeAnswer(r.serial) || h == nil:
		case h.serving:
			m.lockUpdated(s, r, outcome, index)
		case outcome != Done:
			m.drop(s, NotHeld)
			if outcome == Unknown && r.fresh {
				m.noteUnanswered(s, unanswered{index: r.Index, epoch: r.Value.Epoch, lastServed: h.lastServed, known: r.known})
			}
		default:
			s.unanswered = nil
			h.index = index
			h.epoch = r.Value.Epoch
			h.known = r.known
			h.offered = !r.fresh || h.epoch <= s.memoryEpoch
			h.needsEpoch = h.offered
			h.noteKnown(s.highest)
			s.highest = max(s.highest, h.epoch)
		}
	})
}

// raise requests that the store's epoch be raised to the epoch in the lock. The states in memory
// remain current if the store still has the epoch under which those states were last served.
func (m *Machine) raise(s *state) {
	s.pending, s.held.offered = m.nextSerial(), true
	m.decide(Raise{Shard: s.shard, Epoch: s.held.epoch, From: s.memoryEpoch, serial: s.pending})
}

// Raised handles the outcome of a raise. If the raise was refused, storeEpoch is the conflicting
// epoch. If the raise succeeded, storeEpoch is the previous epoch, or 0 if the previous epoch is
// unknown.
func (m *Machine) Raised(at time.Duration, r Raise, outcome Outcome, storeEpoch uint64) []Decision {
	return m.on(at, r.Shard, func(s *state) {
		if !s.takeAnswer(r.serial) {
			s.raisedAhead(r, outcome, storeEpoch)
			return
		}
		switch {
		case r.unleased:
			m.raisedUnleased(s, r, outcome, storeEpoch)
		case outcome == Unknown:
			s.retryAt = m.now + m.cfg.Retry
		case outcome == Done:
			m.raised(s, r, storeEpoch)
		case m.omit.store:
			m.raised(s, Raise{Epoch: r.Epoch}, 0)
		default:
			m.epochRefused(s, r, storeEpoch)
		}
	})
}

func (m *Machine) raised(s *state, r Raise, storeEpoch uint64) {
	s.memoryEpoch = 0
	if r.From != 0 {
		s.memoryEpoch = r.Epoch
	}
	if h := s.held; h != nil && !h.needsEpoch && h.epoch == r.Epoch {
		h.raised = true
		h.keepMemory = r.From != 0
		h.known = max(h.known, storeEpoch)
	}
}

// epochRefused handles a raise that failed because the store has an unexpected epoch. If that
// epoch is higher than all known epochs, it belongs to an owner that left no trace in the lock and
// whose lease may still be valid.
func (m *Machine) epochRefused(s *state, r Raise, storeEpoch uint64) {
	s.memoryEpoch = 0
	m.stopConfirmed(s, Superseded)
	s.highest = max(s.highest, storeEpoch)
	if h := s.held; h != nil && !h.lapsed && (storeEpoch >= r.Epoch || storeEpoch > max(h.lastServed, h.known)) {
		m.endLease(s, Superseded)
	}
}

// serve starts serving a shard.
func (m *Machine) serve(s *state) {
	h := s.held
	i := Inherit{Keep: h.keepMemory, Replaces: h.lastServed, Known: h.known}
	if h.known <= h.lastServed {
		i.Handoff = h.handoff
	}
	h.serving = true
	h.handoff = ""
	s.confirmed = 0
	s.handedOver = false
	h.lastServed, s.memoryEpoch = h.epoch, h.epoch
	m.decide(Serve{Shard: s.shard, Epoch: h.epoch, Until: h.until, Inherit: i})
}
