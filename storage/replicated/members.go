package replicated

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// checkTicks is the interval at which a leader reviews the membership. A replica counts as caught
// up (filled) if it has every entry that was committed at the previous review.
const checkTicks = 2 * electionTicks

// membership is the state that the leader uses to decide which replicas hold a copy and which
// replicas vote.
type membership struct {
	// wanted lists the replicas that belong to the cluster. The list is nil until SetMembers is called.
	wanted []uint64
	// lostTicks is how long a voter may be unreachable before its vote goes to another replica.
	lostTicks int64

	ticks     int64
	committed uint64 // the commit index at the previous review
}

// Member describes one replica of the group.
type Member struct {
	ID uint64
	// The fields Votes and Leads give the replica's role. Votes is set for a new voter only once
	// the group can rely on its vote.
	Votes, Leads bool
	// Behind is the number of committed entries that the replica lacks, and Away is the time since
	// the leader last heard from the replica. Only the leader knows these two values; on other
	// replicas both fields are 0.
	Behind uint64
	Away   time.Duration
}

// Members returns the replicas of the group as far as this replica knows, sorted by id. Members
// returns nil after Close.
func (s *Store) Members() []Member {
	members, _ := ask(s.group, func(c *core) []Member { return c.members(s.options.Tick) })
	return members
}

func (c *core) members(tick time.Duration) []Member {
	now := c.raw.Status()
	var all []Member
	add := func(id uint64, votes bool) {
		m := Member{ID: id, Votes: votes, Leads: id == now.Lead}
		if p, found := now.Progress[id]; found {
			m.Behind = now.GetCommit() - min(p.Match, now.GetCommit())
			m.Away = time.Duration(c.silence(id)) * tick
		}
		all = append(all, m)
	}
	for id := range now.Config.Voters.IDs() {
		add(id, slices.Contains(c.votes.reliable, id))
	}
	for id := range now.Config.Learners {
		add(id, false)
	}
	slices.SortFunc(all, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// standing is the leader's view of a replica.
type standing struct {
	id uint64
	// member is set if the replica is in the group, even if it is still catching up.
	member, voter bool
	// wanted is set if the replica belongs to the cluster. The flag "lost" is set if the replica has
	// been unreachable for too long.
	wanted, lost bool
	// filled means that the replica has nearly all committed entries.
	filled bool
}

// order ranks replicas for keeping or getting a vote. Lower values come first.
func (s standing) order(leader uint64) int {
	switch fit := s.wanted && !s.lost; {
	case fit && s.id == leader:
		return 0
	case fit && s.voter:
		return 1
	case fit && s.filled:
		return 2
	case s.voter && s.wanted:
		return 3
	case s.voter:
		return 4
	default:
		return noVote
	}
}

// noVote is the rank of a replica that cannot be a voter.
const noVote = 5

// roles names the result of each type of change, for logging.
var roles = map[raftpb.ConfChangeType]string{
	raftpb.ConfChangeAddNode: "voter", raftpb.ConfChangeAddLearnerNode: "learner", raftpb.ConfChangeRemoveNode: "removed",
}

// checkMembership moves the group one step towards the wanted membership. The core calls this
// method on every tick.
func (c *core) checkMembership() {
	ms := &c.membership
	ms.ticks++
	if ms.ticks < checkTicks || ms.wanted == nil {
		return
	}
	ms.ticks = 0
	now := c.raw.Status()
	if now.RaftState != raft.StateLeader {
		return
	}
	all := c.standings(&now)
	ms.committed = now.GetCommit()
	if len(now.Config.Voters[1]) > 0 {
		// Raft proposes to leave a joint configuration only when it applies an entry, and that
		// proposal may get dropped. Repeat the proposal here. Raft ignores the duplicate if the
		// first proposal is still pending.
		_ = c.raw.ProposeConfChange(&raftpb.ConfChangeV2{})
		return
	}
	changes := plan(c.self, all)
	if len(changes) == 0 {
		return
	}
	for _, change := range changes {
		c.log.Info("changing replica role", slog.Uint64("member", change.GetNodeId()), slog.String("to", roles[change.GetType()]))
	}
	if err := c.raw.ProposeConfChange(&raftpb.ConfChangeV2{Changes: changes}); err != nil {
		c.log.Debug("cannot propose a membership change", slog.Any("err", err)) // the next review tries again
	}
}

// standings returns the standings of all replicas that are or should be in the group.
func (c *core) standings(now *raft.Status) []standing {
	ms := &c.membership
	var all []standing
	for id, p := range now.Progress {
		all = append(all, standing{
			id: id, member: true, voter: !p.IsLearner,
			wanted: slices.Contains(ms.wanted, id), lost: c.silence(id) >= ms.lostTicks,
			filled: p.State == tracker.StateReplicate && p.Match >= ms.committed && c.silence(id) <= electionTicks,
		})
	}
	for _, id := range ms.wanted {
		if _, found := now.Progress[id]; !found {
			all = append(all, standing{id: id, wanted: true})
		}
	}
	slices.SortFunc(all, func(a, b standing) int { return cmp.Compare(a.id, b.id) })
	return all
}

// plan returns the next membership change. Every replica in the cluster gets a copy of the data.
// Three replicas vote, or five if the cluster has at least five replicas, provided that enough
// replicas have caught up. Votes are reassigned together, so that the number of voters stays odd,
// and no vote goes to a replica that has not caught up. The standings must be sorted by id.
func plan(leader uint64, all []standing) []*raftpb.ConfChangeSingle {
	var changes []*raftpb.ConfChangeSingle
	change := func(what raftpb.ConfChangeType, id uint64) {
		changes = append(changes, &raftpb.ConfChangeSingle{Type: what.Enum(), NodeId: new(id)})
	}
	fit, votes := 0, 0
	for _, s := range all {
		if s.order(leader) <= 2 {
			fit++
		}
		if s.voter {
			votes++
		}
	}
	switch {
	case fit >= 5:
		votes = 5
	case fit >= 3:
		votes = 3
	}
	ranked := slices.Clone(all)
	slices.SortStableFunc(ranked, func(a, b standing) int { return a.order(leader) - b.order(leader) })
	for i, s := range ranked {
		switch votes := i < votes && s.order(leader) < noVote; {
		case votes && !s.voter:
			change(raftpb.ConfChangeAddNode, s.id)
		case !votes && s.voter && s.wanted:
			change(raftpb.ConfChangeAddLearnerNode, s.id)
		case !votes && s.voter:
			change(raftpb.ConfChangeRemoveNode, s.id)
		}
	}
	if len(changes) > 0 {
		return changes
	}
	for _, s := range all {
		if s.wanted && !s.member {
			change(raftpb.ConfChangeAddLearnerNode, s.id)
			return changes
		} else if !s.wanted && !s.voter {
			change(raftpb.ConfChangeRemoveNode, s.id)
			return changes
		}
	}
	return nil
}

// whyAlone returns the error for a replica that cannot reach a majority.
func (c *core) whyAlone() error {
	now := c.configuration()
	for _, voters := range [][]uint64{now.Voters, now.Outgoing} {
		gone := 0
		for _, id := range voters {
			if c.membership.wanted != nil && !slices.Contains(c.membership.wanted, id) {
				gone++
			}
		}
		if gone > 0 && len(voters)-gone <= len(voters)/2 {
			// A save in progress may truncate the log, in which case the term is reported as 0
			// until the next tick.
			last, _ := c.disk.LastIndex()
			term, _ := c.disk.Term(last)
			return fmt.Errorf("%w (%d of %d); this replica's log ends with term %d, entry %d", ErrVotersGone, gone, len(voters), term, last)
		}
	}
	return ErrNoMajority
}
