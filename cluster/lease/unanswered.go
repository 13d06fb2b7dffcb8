package lease

import "time"

// A slow authority applies a write after its caller has given up. If the machine released such a lock and tried
// again, no try would ever count. So it remembers the write, and keeps the lock if a read shows that write.

// restDelays is the number of delays after such a write for which shards that are served without a lease do not
// try to get one. Their rewrites would hold up the shards that have no owner.
const restDelays = 15

// unanswered describes the writes of new epochs that expected one index of a lock, and whose outcomes are unknown. At
// most one of them is applied.
type unanswered struct {
	index uint64
	// epoch is the lowest of their epochs. None of them has been offered to the store on behalf of the lock.
	epoch uint64
	// lastServed and known are the values for the fields of heldLock.
	lastServed, known uint64
	// at is when the last of them was given up.
	at time.Duration
}

func (m *Machine) noteUnanswered(s *state, write unanswered) {
	if u := s.unanswered; u != nil && u.index == write.index {
		write.epoch = min(write.epoch, u.epoch)
	}
	write.at = m.now
	s.unanswered = &write
}

// awaitsRead reports whether the lock has not been read since a write to it went unanswered.
func (s *state) awaitsRead() bool { return s.unanswered != nil && s.readAt < s.unanswered.at }

// keepUnanswered examines an observed lock that this session holds. If the lock shows an unanswered write, or is as
// it was before an unanswered rewrite, keepUnanswered records it as held, and returns true. Its lease counts as lapsed, so
// the shard is served only after a renewal and a full delay, whatever has happened to the lock before.
func (m *Machine) keepUnanswered(s *state) bool {
	u, v := s.unanswered, s.lock.Value
	if u == nil || v.Owner != m.cfg.Incarnation || v.Clean != (Clean{}) {
		return false
	}
	applied := v.Epoch >= u.epoch
	if !applied && s.lock.Index != u.index {
		return false
	}
	h := &heldLock{acquisitionID: m.nextSerial(), index: s.lock.Index, epoch: v.Epoch, lastServed: u.lastServed, known: u.known, lapsed: true}
	h.needsEpoch = !applied || h.epoch <= max(s.memoryEpoch, s.ahead.epoch)
	h.noteKnown(s.highest)
	s.ahead.handoff = ""
	s.hold(h)
	if applied {
		s.unanswered = nil
		m.restUntil = m.now + restDelays*m.cfg.Delay
	}
	return true
}

// rewriteAt returns the earliest time at which a held lock gets a new epoch.
func (m *Machine) rewriteAt(s *state) time.Duration {
	if s.confirmed != 0 {
		return m.restUntil
	}
	return 0
}
