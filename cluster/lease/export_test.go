package lease

import "time"

// An Omitted value names a rule that a test disables.
type Omitted string

// The rules that can be disabled.
const (
	NoWait          Omitted = "no taker wait"
	NoGap           Omitted = "a lapsed lease is renewed as if it had not"
	FromEnd         Omitted = "a lease counts from the end of its renewal"
	AnyEpoch        Omitted = "an epoch that is not above the store's is served"
	NoMargin        Omitted = "no margin"
	Unasked         Omitted = "what is answered without a lease is not confirmed"
	NoFirstRenewal  Omitted = "a start without a lease skips its first renewal"
	NoSecondRenewal Omitted = "a start without a lease skips its second renewal"
	NoOmitted       Omitted = ""
)

// Omit disables a rule.
func (m *Machine) Omit(rule Omitted) {
	switch rule {
	case NoWait:
		m.omit.wait = true
	case NoGap:
		m.omit.afterGap = true
	case FromEnd:
		m.omit.renewStart = true
	case AnyEpoch:
		m.omit.store = true
	case NoFirstRenewal:
		m.omit.firstRenewal = true
	case NoSecondRenewal:
		m.omit.secondRenewal = true
	case NoMargin:
		m.cfg.Margin = 0
	case NoOmitted, Unasked: // the simulation, not the machine, disables the rule Unasked
	}
}

// Heard tells the machine about an epoch that a peer knows.
func (m *Machine) Heard(at time.Duration, shard uint32, epoch uint64) []Decision {
	return m.Fenced(at, shard, 0, epoch)
}

// Serves reports whether the node may serve the shard at the given time, and under which epoch.
func (m *Machine) Serves(shard uint32, at time.Duration) (epoch uint64, ok bool) {
	h := m.states[shard].held
	if h == nil || !h.serving || max(at, m.now) >= h.until {
		return 0, false
	}
	return h.epoch, true
}

// Confirms returns the epoch under which the shard is served without a lease, or 0 if the shard is
// not served in that way.
func (m *Machine) Confirms(shard uint32) uint64 { return m.states[shard].confirmed }

// AwaitsUnleasedStart reports whether a start without a lease has yet to read the store's epoch for some shard.
func (m *Machine) AwaitsUnleasedStart() bool {
	for i := range m.states {
		if s := &m.states[i]; m.lacksOwner(s) && s.held.lapsed && s.held.unleased.state == readingEpoch {
			return true
		}
	}
	return false
}

// Highest returns the highest known epoch of the shard.
func (m *Machine) Highest(shard uint32) uint64 { return m.states[shard].highest }
