package lease

import (
	"fmt"

	"github.com/quern-io/quern/internal/observe/invariants"
)

// checkInvariants ends the process if a shard violates an invariant that is stated beside its fields.
// A machine that omits a safety rule is expected to violate them.
func (m *Machine) checkInvariants(s *state) {
	h := s.held
	if h == nil || m.omit != (omit{}) {
		return
	}
	require := func(satisfied bool, field string) {
		if !satisfied {
			invariants.Fail(fmt.Sprintf("lease: %s at %v: %+v, %+v", field, m.now, *s, *h))
		}
	}
	require(m.session != "" && !s.observed, "state.held")
	require(h.epoch <= s.highest, "state.highest")
	require(!h.lapsed || !h.offered || h.needsEpoch, "heldLock.lapsed")
	require(!h.raised || h.offered, "heldLock.offered")
	require(!h.needsEpoch || !h.raised, "heldLock.raised")
	if h.serving {
		require(m.now < h.until && !h.lapsed && h.raised, "heldLock.serving")
		require(h.epoch == s.highest && h.epoch == s.memoryEpoch, "heldLock.serving")
		require(s.confirmed == 0, "state.confirmed")
	}
}
