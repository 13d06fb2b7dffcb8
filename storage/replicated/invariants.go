package replicated

import (
	"cmp"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/observe/invariants"
)

// This file checks the invariants that are stated beside the fields. The callers test invariants.Enabled.

// require ends the process unless the invariant of the named field is satisfied.
func require(satisfied bool, field string) {
	if !satisfied {
		invariants.Fail("replicated: " + field)
	}
}

// checkInvariants must be called after a flush.
func (c *core) checkInvariants() {
	require(c.early == nil || c.applied < c.changing, "core.early")
	require(len(c.bundles.admitted) == 0 || c.leader == c.self, "bundles.admitted")

	ps, bytes := &c.proposals, 0
	for _, p := range slices.Concat(ps.waiting, ps.sent) {
		bytes += len(p.data)
	}
	require(bytes == ps.bytes, "proposals.bytes")
	byTerm := func(a, b *proposal) int { return cmp.Compare(a.term, b.term) }
	require(slices.IsSortedFunc(ps.sent, byTerm), "proposals.sent")
	require(len(ps.sent) == 0 || ps.sent[0].term >= c.appliedTerm, "proposals.sent")
	require(len(ps.sent) == 0 || ps.sent[len(ps.sent)-1].term <= ps.term, "proposals.sent")
}

// checkHard must be called before next replaces c.hard.
func (c *core) checkHard(next *raftpb.HardState) {
	require(next.GetTerm() >= c.hard.GetTerm(), "core.hard")
	voted := next.GetTerm() == c.hard.GetTerm() && c.hard.GetVote() != 0
	require(!voted || next.GetVote() == c.hard.GetVote(), "core.hard")
}

// checkInvariants must be called with l.mu held.
func (l *entryLog) checkInvariants() {
	require(l.base.index <= l.last.index, "entryLog.base")
	require(slices.IsSortedFunc(l.terms, func(a, b entryID) int { return cmp.Compare(a.term, b.term) }), "entryLog.terms")
	before := l.last.index - uint64(len(l.recent))
	require(len(l.recent) == 0 || l.recent[0].GetIndex() == before+1, "entryLog.recent")
	require(before <= max(l.applied, l.base.index), "entryLog.recent")
}
