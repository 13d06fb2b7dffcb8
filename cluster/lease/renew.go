package lease

import "time"

// leaseEnd returns the end of a lease whose renewal began at start.
func (m *Machine) leaseEnd(start time.Duration) time.Duration {
	if m.omit.renewStart {
		start = m.now
	}
	return start + m.cfg.Delay - m.cfg.Margin
}

// checkLease ends a lease that has lapsed or is superseded by a higher epoch.
func (m *Machine) checkLease(s *state) {
	switch h := s.held; {
	case h == nil || h.lapsed:
	case !h.needsEpoch && h.epoch < s.highest && (s.pending == 0 || h.serving):
		m.endLease(s, Superseded)
	case m.now >= h.until && m.omit.afterGap:
		m.stop(s, Lapsed)
	case m.now >= h.until:
		m.endLease(s, Lapsed)
	}
}

// endLease ends the lease of a held lock. A later renewal cannot prove that no other node held the
// lock in the meantime. So this node must wait for the lock-delay like any other node, and then
// raise an epoch that is new to the store. The lock's epoch will do if it has not been offered to the store.
func (m *Machine) endLease(s *state, why Reason) {
	m.stop(s, why)
	h := s.held
	h.lapsed, h.raised = true, false
	h.needsEpoch = h.needsEpoch || h.offered || why == Superseded
	h.keepMemory, h.lockBehind = false, false
	h.noWaitUntil, h.handoff = 0, ""
}

// stop stops serving a shard under its lease. The lock remains held.
func (m *Machine) stop(s *state, why Reason) {
	h := s.held
	if !h.serving {
		return
	}
	h.serving = false
	h.unleased = unleasedStart{notBefore: m.now + 2*m.cfg.Delay}
	if m.cfg.Witness && why != GivenUp && s.memoryEpoch != 0 {
		s.confirmed = h.epoch
		m.decide(Confirm{Shard: s.shard, Epoch: h.epoch, Reason: why})
		return
	}
	m.decide(Stop{Shard: s.shard, Epoch: h.epoch, Reason: why})
}

// stopConfirmed stops a shard that is served without a lease.
func (m *Machine) stopConfirmed(s *state, why Reason) {
	if s.confirmed != 0 {
		m.decide(Stop{Shard: s.shard, Epoch: s.confirmed, Reason: why})
		s.confirmed = 0
	}
}

// drop records that a lock is no longer held.
func (m *Machine) drop(s *state, why Reason) {
	if s.held != nil {
		m.stop(s, why)
		s.held = nil
	}
	s.observed = false
}

// renew requests a renewal of all leases if a renewal is due. It does not wait for the previous
// renewal, which may be hanging.
func (m *Machine) renew() {
	if m.now < m.renewDue {
		return
	}
	p := Renew{Session: m.session, By: m.now + m.cfg.Delay - m.cfg.Margin, start: m.now}
	for i := range m.states {
		if h := m.states[i].held; h != nil {
			p.Locks = append(p.Locks, LockID{Shard: m.states[i].shard, acquisition: h.acquisitionID})
			if !h.lapsed {
				p.By = min(p.By, h.until)
			}
			p.LateCounts = p.LateCounts || h.unleased.awaitsRenewal()
		}
	}
	if len(p.Locks) > 0 {
		m.renewDue = m.now + m.cfg.RenewEvery
		m.decide(p)
	}
}

// Renewed handles the result of a renewal. If the renewal was split into several transactions, call
// Renewed for each transaction, with only that transaction's locks in p.Locks. The argument
// "missing" lists the shards whose locks were not held, and all other leases in p are renewed. Do
// not report transactions that got no response.
func (m *Machine) Renewed(at time.Duration, p Renew, missing []uint32) []Decision {
	lost := make(map[uint32]bool, len(missing))
	for _, shard := range missing {
		lost[shard] = true
	}
	m.now, m.out = max(m.now, at), nil
	extended := Extend{Until: m.leaseEnd(p.start)}
	for _, held := range p.Locks {
		s := &m.states[held.Shard]
		m.checkLease(s)
		if s.held == nil || s.held.acquisitionID != held.acquisition {
			continue
		}
		if lost[held.Shard] {
			s.pending = 0
			m.drop(s, NotHeld)
		} else {
			m.renewedUnleased(&s.held.unleased, p.start)
			if m.renewed(s, extended.Until) {
				extended.Shards = append(extended.Shards, held.Shard)
			}
		}
		m.advance(s)
	}
	if len(extended.Shards) > 0 {
		m.decide(extended)
	}
	m.renew()
	return m.out
}

// renewed records that a lock was found held, and reports whether this result extends the lease of
// a served shard. If the lease has lapsed, another node may have held the lock at any time before
// the first new result arrived, so the wait for the lock-delay starts with that result.
func (m *Machine) renewed(s *state, until time.Duration) bool {
	h := s.held
	if h.lapsed && until > m.now {
		h.lapsed, h.confirmed = false, true
		h.until, h.waitUntil = until, m.now+m.cfg.Delay
		return false
	}
	if h.lapsed || until <= h.until {
		return false
	}
	h.until = until
	return h.serving
}
