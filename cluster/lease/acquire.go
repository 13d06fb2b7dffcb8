package lease

import "time"

// Read handles the result of reading locks. Results must be passed in the order in which the
// authority returned them. A free lock must be read at least twice per Delay. After a longer gap,
// the wait for that lock starts over.
func (m *Machine) Read(at time.Duration, r Reading) []Decision {
	fell := !r.Stale && (r.Reset || r.Index < m.index)
	if !r.Stale {
		m.index = r.Index
	}
	return m.each(at, func(s *state) {
		if fell {
			m.restartCount(s)
		}
		if r.Omitted != nil && r.Omitted[s.shard] {
			return
		}
		var lock Lock
		if int(s.shard) < len(r.Locks) {
			lock = r.Locks[s.shard]
		}
		s.highest = max(s.highest, lock.Value.Epoch)
		if r.Stale {
			return
		}
		restart := fell || !s.read || at > s.readAt+m.cfg.Delay
		s.read, s.readAt = true, m.now
		if restart {
			s.countFrom = m.now
		}
		m.adoptLock(s, lock, fell)
		m.observe(s, lock, restart)
	})
}

// observe records the state in which a read found a lock. The wait for a free lock continues only
// while reads find the lock unchanged.
func (m *Machine) observe(s *state, lock Lock, restart bool) {
	switch {
	case s.held != nil:
		m.confirm(s, lock)
	case !s.observed || s.lock != lock:
		s.observed = true
		s.lock = lock
		s.observedAt, s.unchangedSince = m.now, m.now
	case restart:
		s.observedAt = m.now
	}
}

// slowReadDelays is the number of delays after which an unchanged lock is acquired even if its wait keeps starting over.
const slowReadDelays = 3

// acquireAt returns the time at which a free lock is acquired. If reads are too slow to ever complete the wait, the
// rest of the wait follows the acquisition.
func (m *Machine) acquireAt(s *state) time.Duration {
	return min(s.observedAt+m.cfg.Delay, s.unchangedSince+slowReadDelays*m.cfg.Delay)
}

// confirm handles a read of a lock that this node holds. Renewals check whether the lock is still
// held, so only the first read after the acquisition matters. That read shows whether the
// authority's state was replaced just before the acquisition. If the state was replaced, the wait
// for the previous owner's lease to end starts over.
func (m *Machine) confirm(s *state, lock Lock) {
	switch h := s.held; {
	case h.confirmed || lock.Session != m.session:
	case lock.Index == h.index:
		h.confirmed = true
		h.waitUntil = max(h.waitUntil, s.countFrom+m.cfg.Delay)
	case !h.serving && s.pending == 0:
		// The authority was restored to a state in which this session held the lock before. Renewals
		// succeed, but no read will show the acquisition, so the lock must be acquired again.
		m.drop(s, NotHeld)
	}
}

// Offered handles the owner's announcement that the owner will release the shard to this
// incarnation.
func (m *Machine) Offered(at time.Duration, o Offer) []Decision {
	return m.on(at, o.Shard, func(s *state) { s.offer, s.offered = o, m.now })
}

// skipsWait reports whether a lock with the value v can be acquired without waiting. Skipping the
// wait requires a clean release to this incarnation, a recent offer, and no known higher epoch.
func (m *Machine) skipsWait(s *state, v Value, known uint64) bool {
	return m.isHandoff(s, v) && known <= v.Epoch && m.now < s.offered+m.cfg.Delay
}

// isHandoff reports whether v names this incarnation and the move that was offered to this
// incarnation.
func (m *Machine) isHandoff(s *state, v Value) bool {
	return v.Clean.Receiver == m.cfg.Incarnation && v.Clean.Handoff != "" && s.offer.Handoff == v.Clean.Handoff &&
		s.offer.Epoch == v.Epoch
}

// acquire requests a lock that has been free for long enough. A read may instead show that this
// session already holds the lock, although the machine has no record of acquiring the lock. In
// that case, acquire releases the lock, unless it shows a write that got no answer.
func (m *Machine) acquire(s *state) {
	switch {
	case !s.observed || m.session == "":
	case s.lock.Session == m.session:
		if m.keepUnanswered(s) {
			return
		}
		m.unlock(s, s.lock.Index, Value{Epoch: s.lock.Value.Epoch, Owner: s.lock.Value.Owner})
		s.observed = false
	case s.lock.Session != "" || !s.wanted || m.now > s.readAt+m.cfg.Delay || s.awaitsRead():
	case s.lock.Index == 0:
		s.retryAt = m.now + m.cfg.Retry
		m.decide(Create{Shard: s.shard})
	case m.omit.wait || m.now >= m.acquireAt(s) || m.skipsWait(s, s.lock.Value, s.highest):
		s.pending = m.nextSerial()
		m.decide(Acquire{
			Shard: s.shard, Index: s.lock.Index, Session: m.session,
			Value:  Value{Epoch: m.epochFor(s, s.lock.Value), Owner: m.cfg.Incarnation},
			serial: s.pending, start: m.now, found: s.lock.Value, known: s.highest, since: s.observedAt,
		})
	}
}

// nextEpoch returns an epoch that is higher than the base and than every known epoch.
func (m *Machine) nextEpoch(s *state) uint64 {
	next := 1 + max(s.highest, m.base, s.ahead.epoch)
	if m.cfg.NextEpoch != nil && (s.highest != s.memoryEpoch || s.handedOver) {
		next = max(next, m.cfg.NextEpoch(s.highest))
	}
	return next
}

// Acquired handles the outcome of an acquisition. If the outcome is Done, index is the lock's new
// index.
func (m *Machine) Acquired(at time.Duration, a Acquire, outcome Outcome, index uint64) []Decision {
	return m.on(at, a.Shard, func(s *state) {
		switch {
		case !s.takeAnswer(a.serial):
		case outcome != Done:
			s.retryAt = m.now + m.cfg.Retry
			if outcome == Unknown {
				m.noteUnanswered(s, unanswered{index: a.Index, epoch: a.Value.Epoch, lastServed: a.found.Epoch, known: a.known})
			}
		default:
			m.acquired(s, a, index)
		}
	})
}

// acquired records a newly acquired lock. The acquisition counts as the first renewal of the
// lock's lease. If this node knows a higher epoch than the lock had, another node has owned the
// shard without leaving a trace in the lock. That node's lease may still be valid, so the wait for
// the lease to end starts now.
func (m *Machine) acquired(s *state, a Acquire, index uint64) {
	v := a.found
	h := &heldLock{
		acquisitionID: m.nextSerial(), index: index, epoch: a.Value.Epoch, lastServed: v.Epoch, known: a.known,
		until: m.leaseEnd(a.start), waitUntil: a.since + m.cfg.Delay,
	}
	h.unleased.notBefore = m.now + 2*m.cfg.Delay // a lease nearly always comes sooner
	h.noteKnown(s.highest)
	if m.skipsWait(s, v, h.known) {
		h.noWaitUntil = s.offered + m.cfg.Delay
		if s.confirmed == 0 {
			s.memoryEpoch = 0 // another node has served the shard since this node did
		}
	}
	if m.isHandoff(s, v) {
		h.handoff = v.Clean.Handoff
	}
	if h.known > v.Epoch && h.known != s.memoryEpoch {
		h.waitUntil = m.now + m.cfg.Delay
	}
	if m.omit.wait {
		h.waitUntil = 0
	}
	lastRead := s.lock
	s.hold(h)
	s.unanswered = nil
	s.takeAhead()
	m.confirm(s, lastRead)
}
