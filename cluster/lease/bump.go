package lease

import "time"

// EpochBumped tells the machine that the runtime has raised a served shard's epoch in the store by
// compare-and-set, and continues to serve under the new epoch. The lease and the states in memory
// remain valid, and the lock's value is updated afterwards. An epoch that is not higher than the
// served one is stale and is ignored.
func (m *Machine) EpochBumped(at time.Duration, shard uint32, epoch uint64) []Decision {
	if epoch > MaxEpoch {
		return m.Clock(at)
	}
	return m.on(at, shard, func(s *state) {
		// The store still had the epoch of the states in memory, so no other node has served the
		// shard in between.
		if s.memoryEpoch != 0 && epoch > s.memoryEpoch {
			s.memoryEpoch = epoch
		}
		switch h := s.held; {
		case h == nil:
		case h.serving && epoch > h.epoch:
			h.epoch = epoch
			h.lastServed = epoch
			h.lockBehind = true
		case !h.serving && epoch >= h.epoch:
			// The runtime raised the epoch just before the shard was last stopped, so this epoch
			// is already used.
			h.needsEpoch = true
			h.raised = false
			h.keepMemory = false
		}
		s.highest = max(s.highest, epoch)
	})
}

// Fenced tells the machine that the store rejected a write under the given epoch. The argument
// "known" is the store's epoch, or 0 if that epoch is unknown. The lease ends, and the states in
// memory are considered stale.
func (m *Machine) Fenced(at time.Duration, shard uint32, epoch, known uint64) []Decision {
	if known > MaxEpoch {
		known = 0
	}
	return m.on(at, shard, func(s *state) {
		s.highest = max(s.highest, known)
		if h := s.held; h != nil && h.serving && h.epoch == epoch {
			s.memoryEpoch = 0
			m.endLease(s, Superseded)
		}
		if s.confirmed != 0 && epoch >= s.confirmed {
			s.memoryEpoch = 0
			m.stopConfirmed(s, Superseded)
		}
	})
}

// Holding returns the number of locks that this node holds or has a request pending for.
func (m *Machine) Holding() int {
	n := 0
	for i := range m.states {
		if m.states[i].held != nil || m.states[i].pending != 0 {
			n++
		}
	}
	return n
}

// updateLock writes a served shard's new epoch into the shard's lock. The shard is served in the
// meantime, because renewals ignore the lock's value. If the lock's index is unknown, updateLock
// waits for a read to provide the index.
func (m *Machine) updateLock(s *state) {
	h := s.held
	if !h.lockBehind || h.index == 0 {
		return
	}
	s.pending = m.nextSerial()
	m.decide(Rewrite{
		Shard: s.shard, Index: h.index, Session: m.session,
		Value: Value{Epoch: h.epoch, Owner: m.cfg.Incarnation}, serial: s.pending, known: h.known,
	})
}

// lockUpdated handles the outcome of updateLock. The epoch may have increased again in the
// meantime.
func (m *Machine) lockUpdated(s *state, r Rewrite, outcome Outcome, index uint64) {
	h := s.held
	if outcome != Done {
		h.index, s.retryAt = 0, m.now+m.cfg.Retry
		return
	}
	h.index, h.lockBehind = index, h.epoch != r.Value.Epoch
}

// adoptLock updates the machine's record of a served shard's lock with the index and epoch that a
// read has found. The update is needed if the index and epoch are unknown, or if the authority was
// restored to an older state. A read that predates this node's last write is ignored.
func (m *Machine) adoptLock(s *state, lock Lock, fell bool) {
	h := s.held
	if h == nil || !h.serving || s.pending != 0 || lock.Index == h.index ||
		lock.Session != m.session || lock.Value.Owner != m.cfg.Incarnation {
		return
	}
	if h.index == 0 || fell || m.index >= h.index {
		h.index, h.lockBehind = lock.Index, lock.Value.Epoch != h.epoch
	}
}
