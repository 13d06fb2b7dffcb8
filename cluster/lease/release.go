package lease

import "time"

// GiveUp releases a shard to the receiver that c names. The shard must have been offered to that
// receiver before. If c is zero, the release names no receiver. The release is clean only if the
// shard was served up to now. If the shard is still assigned to this node and the receiver has not
// acquired the lock within the lock-delay, this node acquires the lock again.
func (m *Machine) GiveUp(at time.Duration, shard uint32, c Clean) []Decision {
	return m.on(at, shard, func(s *state) {
		m.stopConfirmed(s, GivenUp)
		if s.held == nil {
			return
		}
		if !s.held.serving || c.Receiver == "" || c.Handoff == "" {
			c = Clean{}
		}
		m.release(s, c)
	})
}

// release stops serving a shard and releases its lock.
func (m *Machine) release(s *state, c Clean) {
	h := s.held
	m.drop(s, GivenUp)
	s.handedOver = s.handedOver || c != Clean{}
	m.unlock(s, h.index, Value{Epoch: h.epoch, Owner: m.cfg.Incarnation, Clean: c})
}

func (m *Machine) unlock(s *state, index uint64, v Value) {
	s.pending, s.unanswered = m.nextSerial(), nil
	m.decide(Release{Shard: s.shard, Index: index, Session: m.session, Value: v, serial: s.pending})
}

// Released handles the completion of a release, whatever its outcome. If the next read shows that
// the lock is still held, the machine releases the lock again, without naming a receiver.
func (m *Machine) Released(at time.Duration, r Release) []Decision {
	return m.on(at, r.Shard, func(s *state) { s.takeAnswer(r.serial) })
}
