package replicated

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// votes tracks which voters the group can rely on. A new voter makes up for a lost disk only
// after the joint configuration has ended and the other voters have recorded the end of that
// configuration on disk. Until then, the other voters would still ask the old voters for votes
// after a restart.
//
// In the Commit field of its heartbeat responses, each replica reports an index. The replica has
// applied the log up to that index, and all membership changes up to that index are durable. In
// the Index field of its heartbeats, the leader sends the lowest report among the reachable
// voters. Raft uses neither field in those messages.
type votes struct {
	// keeping is the pending save that makes the last membership change durable, or nil.
	keeping *save
	// known is the index that this replica reports. The field "reports" holds the indexes that the
	// other replicas have reported, and the field "agreed" is the lowest reported index.
	known, agreed uint64
	reports       map[uint64]uint64
	// latest lists the voters as of the last applied entry. The field "since" is the index at which
	// that list was first seen.
	latest []uint64
	since  uint64
	// reliable is the last list of voters that all reachable voters have on disk.
	reliable []uint64
}

func newVotes(members *raftpb.ConfState) votes {
	v := votes{reports: map[uint64]uint64{}, reliable: members.GetVotersOutgoing()}
	if len(v.reliable) == 0 {
		v.reliable = members.GetVoters()
	}
	return v
}

// Voters returns the sorted ids of the replicas on whose votes the group may depend, as far as this replica knows.
// During a change, these are both the old and the new voters. Voters returns nil after Close.
func (s *Store) Voters() []uint64 {
	ids, _ := ask(s.group, func(c *core) []uint64 {
		now := c.configuration()
		return slices.Concat(now.Voters, now.Outgoing, c.votes.reliable)
	})
	slices.Sort(ids)
	return slices.Compact(ids)
}

// annotate adds this replica's report to a heartbeat or a heartbeat response.
func (v *votes) annotate(m *raftpb.Message) {
	if m.GetType() == raftpb.MsgHeartbeat {
		m.Index = new(v.agreed)
	} else if m.GetType() == raftpb.MsgHeartbeatResp {
		m.Commit = new(v.known)
	}
}

// observe records the report that annotate added to a message.
func (v *votes) observe(m *raftpb.Message) {
	if m.GetType() == raftpb.MsgHeartbeat {
		v.agreed = m.GetIndex()
	} else if m.GetType() == raftpb.MsgHeartbeatResp {
		v.reports[m.GetFrom()] = m.GetCommit()
	}
}

// tick updates the reliable voters.
func (v *votes) tick(c *core) {
	if v.keeping == nil {
		v.known = c.applied
	}
	if c.leader == c.self {
		v.agreed = v.known
		c.raw.WithProgress(func(id uint64, kind raft.ProgressType, _ tracker.Progress) {
			if id != c.self && kind == raft.ProgressTypePeer && c.silence(id) <= electionTicks {
				v.agreed = min(v.agreed, v.reports[id])
			}
		})
	}
	states, err := c.disk.Snapshot()
	members := states.GetMetadata().GetConfState()
	if err != nil || len(members.GetVotersOutgoing()) > 0 {
		return
	}
	if !slices.Equal(v.latest, members.GetVoters()) {
		v.latest, v.since = members.GetVoters(), states.GetMetadata().GetIndex()
	}
	if min(v.known, v.agreed) >= v.since {
		v.reliable = v.latest
	}
}
