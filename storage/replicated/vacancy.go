package replicated

import (
	"slices"
	"sync/atomic"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// vacancy tracks whether a replica is still expected to become a voter. Only the leader knows
// which replicas are reachable, so the leader tells each replica whether that replica will become
// a voter. The leader uses the Vote field of its heartbeats, which raft leaves unused. A leader of
// an older release does not set the field, which means that the replica will not become a voter.
type vacancy struct {
	// spare counts, for each learner, the ticks during which the leader has not planned to make that
	// learner a voter. The leader tells a learner that it will not become a voter only after the count
	// reaches electionTicks, because the leader may not have heard yet from another replica that was
	// just added.
	spare map[uint64]int64
	// decided is set once this replica is a voter or has been told that it will not become a voter. The
	// flag stays set, so that a replica is not taken out of service when the group later needs another
	// voter. The flag is atomic because callers' goroutines read it.
	decided atomic.Bool
}

// The values of a heartbeat's Vote field. These values must not be modified.
var voteInProspect, noVoteInProspect = new(uint64(1)), new(uint64(0))

// AwaitsVote reports whether this replica is meant to become a voter but has not been a voter
// since the store was opened. AwaitsVote also returns true until a leader has told the replica
// whether the replica is meant to vote. AwaitsVote does not block.
func (s *Store) AwaitsVote() bool { return s.disk == nil || !s.group.core.vacancy.decided.Load() }

func (v *vacancy) annotate(heartbeat *raftpb.Message) {
	heartbeat.Vote = voteInProspect
	if v.spare[heartbeat.GetTo()] > electionTicks {
		heartbeat.Vote = noVoteInProspect
	}
}

func (v *vacancy) observe(heartbeat *raftpb.Message) {
	if heartbeat.GetVote() == 0 {
		v.decided.Store(true)
	}
}

func (v *vacancy) tick(c *core) {
	if !v.decided.Load() && slices.ContainsFunc(c.members(0), func(m Member) bool { return m.ID == c.self && m.Votes }) {
		v.decided.Store(true)
	}
	before := v.spare
	v.spare = nil
	if c.leader != c.self {
		return
	}
	v.spare = map[uint64]int64{}
	c.raw.WithProgress(func(id uint64, kind raft.ProgressType, _ tracker.Progress) {
		if kind == raft.ProgressTypeLearner && !c.wouldVote(id) {
			v.spare[id] = before[id] + 1
		}
	})
}

// wouldVote reports whether the leader's plan would make a learner a voter. The method assumes
// that the following replicas have caught up: the learner, every reachable replica, and every
// replica that has not been added yet.
func (c *core) wouldVote(learner uint64) bool {
	all := c.standings(new(c.raw.Status()))
	for i := range all {
		if s := &all[i]; s.id == learner || !s.member || c.silence(s.id) <= electionTicks {
			s.member = true
			s.filled = true
			s.lost = false
		}
	}
	return slices.ContainsFunc(plan(c.self, all), func(change *raftpb.ConfChangeSingle) bool {
		return change.GetNodeId() == learner && change.GetType() == raftpb.ConfChangeAddNode
	})
}
