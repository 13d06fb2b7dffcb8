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

// checkTicks is the interval at which a leader reviews the membership, unless a replica is waiting to leave.
const checkTicks = 2 * electionTicks

// membership is the state that the leader uses to decide which replicas hold a copy and which
// replicas vote.
type membership struct {
	// wanted lists the replicas that belong to the cluster. The list is nil until SetMembers is called.
	wanted []uint64
	// zones has the zones of those replicas that have one.
	zones map[uint64]string
	// lostTicks is Options.LostAfter.
	lostTicks int64

	// The commit index is sampled every checkTicks. A replica has caught up if it has reached the earlier of
	// the last two samples.
	earlier, later uint64
	// filledAt has the age at which this leader last found each member filled, or else first saw it.
	filledAt map[uint64]int64
	// proposed is the index of the last change that was appended under the current leader.
	proposed uint64
}

// SetZones tells the store which replicas may fail together, so that the leader can spread the votes. Like
// SetMembers, it must be called on every replica. The caller must not change the map afterwards.
func (s *Store) SetZones(zones map[uint64]string) {
	s.group.do(func(c *core) { c.membership.zones = zones })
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

// roles names the result of each type of change, for logging.
var roles = map[raftpb.ConfChangeType]string{
	raftpb.ConfChangeAddNode: "voter", raftpb.ConfChangeAddLearnerNode: "learner", raftpb.ConfChangeRemoveNode: "removed",
}

// tickMembership does the periodic work that concerns the votes and the leadership.
func (c *core) tickMembership() {
	ms := &c.membership
	due := c.age%checkTicks == 0
	if due {
		ms.earlier, ms.later = ms.later, c.hard.GetCommit()
	}
	all := c.standings()
	c.vacancy.tick(c, all)
	c.handover.tick(c, all)
	if all == nil {
		return
	}
	c.yield()
	if ms.wanted != nil && (due || (c.handover.waiting() && !c.changePending())) {
		c.review(all)
	}
}

// appended is called for the entries that raft adds to the log.
func (ms *membership) appended(entries []*raftpb.Entry) {
	for _, e := range entries {
		if e.GetType() != raftpb.EntryNormal {
			ms.proposed = e.GetIndex()
		}
	}
}

// changePending reports whether this leader's log may have a membership change that is not complete.
func (c *core) changePending() bool {
	return !c.knowsCommitted() || c.applied < c.membership.proposed || len(c.configuration().Outgoing) > 0
}

// review moves the group one step towards the wanted membership.
func (c *core) review(all []standing) {
	now := c.raw.Status()
	if now.LeadTransferee != raft.None { // raft would drop the proposal
		return
	}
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

// standings returns the standings of all replicas that are or should be in the group, or nil if this replica does
// not lead. It must be called on every tick, because it notes which replicas are filled.
func (c *core) standings() []standing {
	if c.leader != c.self || c.raw.BasicStatus().RaftState != raft.StateLeader {
		return nil
	}
	ms := &c.membership
	var all []standing
	filledAt := map[uint64]int64{}
	c.raw.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		s := standing{id: id, member: true, voter: !p.IsLearner, wanted: slices.Contains(ms.wanted, id), short: c.room.short[id], zone: ms.zones[id]}
		if id == c.self {
			s.intent, s.filled = c.intent(), true
		} else if reported, responded := c.handover.intents[id]; responded {
			s.intent = reported
			s.filled = p.State == tracker.StateReplicate && p.Match >= ms.earlier && c.silence(id) <= electionTicks
		}
		at, seen := ms.filledAt[id]
		if s.filled || !seen {
			at = c.age
		}
		filledAt[id] = at
		s.lost = c.age-at > ms.lostTicks
		all = append(all, s)
	})
	ms.filledAt = filledAt
	for _, id := range ms.wanted {
		if _, member := filledAt[id]; !member {
			all = append(all, standing{id: id, wanted: true, zone: ms.zones[id]})
		}
	}
	slices.SortFunc(all, func(a, b standing) int { return cmp.Compare(a.id, b.id) })
	return all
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
