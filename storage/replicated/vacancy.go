package replicated

import (
	"slices"
	"sync/atomic"

	"go.etcd.io/raft/v3/raftpb"
)

// vacancy tracks whether a replica is still expected to become a voter. Only the leader knows
// which replicas are reachable, so the leader tells each replica whether that replica will become
// a voter. The leader uses the Vote field of its heartbeats, which raft leaves unused.
type vacancy struct {
	// spare counts, for each learner, the ticks during which the leader has not planned to make that
	// learner a voter. The leader tells a learner that it will not become a voter only after the count
	// reaches electionTicks, because the leader may not have heard yet from another replica that was
	// just added.
	spare map[uint64]int64
	// led is set once a heartbeat has arrived.
	led bool
	// decided is set once this replica is a voter or has been told that it will not become a voter. The
	// flag stays set, so that a replica is not taken out of service when the group later needs another
	// voter. The flag is atomic because callers' goroutines read it.
	decided atomic.Bool
}

// AwaitsVote reports whether this replica is meant to become a voter but has not been a voter
// since the store was opened. AwaitsVote also returns true until a leader has told the replica
// whether the replica is meant to vote. AwaitsVote does not block.
func (s *Store) AwaitsVote() bool { return s.disk == nil || !s.group.core.vacancy.decided.Load() }

// prospect returns this part of the Vote field for a heartbeat to a replica.
func (v *vacancy) prospect(member uint64) uint64 {
	if v.spare[member] > electionTicks {
		return 0
	}
	return voteInProspect
}

func (v *vacancy) observe(heartbeat *raftpb.Message) {
	v.led = true
	if heartbeat.GetVote()&voteInProspect == 0 {
		v.decided.Store(true)
	}
}

// tick finds the spare learners. The standings are nil except on the leader.
func (v *vacancy) tick(c *core, all []standing) {
	// A replica that has been away may have lost its vote in entries that it has yet to apply.
	informed := (v.led || c.leader == c.self) && c.applied >= c.votes.agreed
	if informed && !v.decided.Load() && slices.ContainsFunc(c.members(0), func(m Member) bool { return m.ID == c.self && m.Votes }) {
		v.decided.Store(true)
	}
	before := v.spare
	v.spare = nil
	if !slices.ContainsFunc(all, func(s standing) bool { return !s.voter }) {
		return
	}
	expected := assumeFilled(all, func(s standing) bool { return !s.member || (!s.lost && c.silence(s.id) <= electionTicks) })
	voters := chooseVoters(c.self, expected)
	v.spare = map[uint64]int64{}
	for _, s := range expected {
		// Nothing is decided for a replica that is away or stops, because it may be needed when it returns.
		if s.member && !s.voter && s.filled && s.intent != stops && !slices.Contains(voters, s.id) {
			v.spare[s.id] = before[s.id] + 1
		}
	}
}
