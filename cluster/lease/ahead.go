package lease

import "time"

// The receiver of a shard does not have to wait for reads from the authority, because the owner
// notifies the receiver of each stage. Once the owner has given up the shard, the receiver raises
// the epoch in the store, concurrently with the release and acquisition of the lock. Raising the
// epoch early is safe even if the move fails: the previous owner has nothing left to commit, and
// any other node that acquires the lock finds the raised epoch in the store.
//
// An early raise counts only if the lock is acquired without a wait. Any later, another node may have served the shard
// under a higher epoch, and a restore of the authority may have brought back the released lock. Only a raise
// after the acquisition reveals that node.

// ahead is an epoch that is raised before the lock is held.
type ahead struct {
	// handoff identifies the move for which the epoch was raised. The field is "" if the epoch can
	// no longer be used.
	handoff string
	epoch   uint64
	serial  uint64
	raised  bool
}

// GivenUp handles the owner's announcement that the owner has stopped serving an offered shard and
// has made all the shard's changes durable. Call GivenUp only if the store is shared.
func (m *Machine) GivenUp(at time.Duration, o Offer) []Decision {
	return m.on(at, o.Shard, func(s *state) {
		if s.offer != o || s.ahead.handoff == o.Handoff || !s.wanted || s.held != nil || s.confirmed != 0 || s.pending != 0 || s.highest > o.Epoch || m.session == "" {
			return
		}
		s.highest, s.memoryEpoch = o.Epoch, 0
		s.ahead = ahead{handoff: o.Handoff, epoch: m.nextEpoch(s), serial: m.nextSerial()}
		m.decide(Raise{Shard: s.shard, Epoch: s.ahead.epoch, serial: s.ahead.serial})
	})
}

// Freed handles the owner's announcement that the owner has released the lock of an offered shard,
// and that the lock's state is now l. The acquisition verifies that state.
func (m *Machine) Freed(at time.Duration, shard uint32, l Lock) []Decision {
	return m.on(at, shard, func(s *state) {
		if s.held == nil && s.pending == 0 && l.Session == "" && m.isHandoff(s, l.Value) && (!s.observed || s.lock.Index < l.Index) {
			s.highest = max(s.highest, l.Value.Epoch)
			s.observed = true
			s.lock = l
			s.observedAt, s.unchangedSince = m.now, m.now
		}
	})
}

// epochFor returns the epoch with which to acquire a lock. If this node has raised an epoch in
// advance for a move, and that same move has just released the lock, the result is the epoch that was
// raised.
func (m *Machine) epochFor(s *state, v Value) uint64 {
	if a := s.ahead; a.handoff != "" && a.handoff == v.Clean.Handoff && m.skipsWait(s, v, s.highest) && a.epoch > max(s.highest, m.base) {
		return a.epoch
	}
	return m.nextEpoch(s)
}

// raisedAhead handles the outcome of an early raise that completes before the lock is held.
func (s *state) raisedAhead(r Raise, outcome Outcome, storeEpoch uint64) {
	if r.serial != s.ahead.serial {
		return
	}
	s.ahead.raised = outcome == Done
	if !s.ahead.raised {
		s.ahead.handoff = ""
	}
	if outcome == Refused {
		s.highest = max(s.highest, storeEpoch)
	}
}

// takeAhead applies the early raise, if there is one, to a lock that was just acquired.
func (s *state) takeAhead() {
	s.held.offered = s.ahead.epoch == s.held.epoch
	switch {
	case s.ahead.handoff == "" || s.ahead.epoch != s.held.epoch || s.held.noWaitUntil == 0:
	case s.ahead.raised:
		s.held.raised = true
	default:
		s.pending = s.ahead.serial
	}
	s.ahead.handoff = ""
}
