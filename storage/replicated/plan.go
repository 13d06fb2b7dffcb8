package replicated

import (
	"cmp"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

// This file decides which replicas vote. Its functions are pure, and expect standings that are sorted by id.

// A group has fewVoters voters, or manyVoters if enough replicas are fit.
const fewVoters, manyVoters = 3, 5

// standing is the leader's view of a replica.
type standing struct {
	id uint64
	// member is set if the replica is in the group, even if it is still catching up.
	member, voter bool
	// wanted is set if the replica belongs to the cluster.
	wanted bool
	// filled means that the replica responds, and has nearly all committed entries. The flag "lost" is set if
	// it has not been filled for Options.LostAfter.
	filled, lost bool
	// short is set if the replica's disk is full.
	short  bool
	intent intent
	zone   string // empty if it is unknown
}

// A rank is the strength of a replica's claim to a vote. Lower values come first.
type rank int

const (
	rankLeader rank = iota // a leader that leaves must first pass the leadership on
	rankVoter
	rankLearner
	// A replica with one of the following ranks votes only for lack of a fit one.
	rankDrainedVoter
	rankDrainedLearner
	rankStoppingVoter
	rankAbsentVoter
	rankRemovedVoter
	// A replica with this rank never gets a vote.
	rankNone
)

// fit reports whether the group can count on the replica.
func (s standing) fit() bool { return s.wanted && s.filled && s.intent == stays }

func (s standing) rank(leader uint64) rank {
	if !s.voter {
		switch {
		case s.fit():
			return rankLearner
		case s.wanted && s.filled && s.intent == drains:
			return rankDrainedLearner
		default:
			return rankNone
		}
	}
	switch {
	case !s.wanted:
		return rankRemovedVoter
	case s.id == leader:
		return rankLeader
	case s.fit():
		return rankVoter
	case !s.filled:
		return rankAbsentVoter
	case s.intent == drains:
		return rankDrainedVoter
	default:
		return rankStoppingVoter
	}
}

// plan returns the next membership change. Every replica in the cluster gets a copy of the data. Votes
// are reassigned together, so that the number of voters stays odd.
func plan(leader uint64, all []standing) []*raftpb.ConfChangeSingle {
	var changes []*raftpb.ConfChangeSingle
	change := func(what raftpb.ConfChangeType, id uint64) {
		changes = append(changes, &raftpb.ConfChangeSingle{Type: what.Enum(), NodeId: new(id)})
	}
	// A short absence is no reason for a change. But a change that is due anyway counts on no absent voter.
	patient := assumeFilled(all, func(s standing) bool { return s.voter && !s.lost })
	if !slices.Equal(chooseVoters(leader, patient), currentVoters(all)) {
		voters := chooseVoters(leader, all)
		for _, s := range all {
			if !s.voter && slices.Contains(voters, s.id) {
				change(raftpb.ConfChangeAddNode, s.id)
			}
		}
		for _, s := range all {
			switch {
			case !s.voter || slices.Contains(voters, s.id):
			case s.wanted:
				change(raftpb.ConfChangeAddLearnerNode, s.id)
			default:
				change(raftpb.ConfChangeRemoveNode, s.id)
			}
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

// chooseVoters returns the sorted ids of the replicas that should vote. They include the given leader, unless it
// is raft.None or has left the cluster.
func chooseVoters(leader uint64, all []standing) []uint64 {
	current, best := currentVoters(all), candidates(leader, all)
	if countStandings(all, func(s standing) bool { return s.voter && s.filled }) <= len(current)/2 {
		return current // a change would be out of date by the time that it is committed
	}
	switch fit := countStandings(all, standing.fit); {
	case fit >= manyVoters && (survivesZone(best[:manyVoters]) || !survivesZone(best[:fewVoters])):
		best = best[:manyVoters]
	case fit > fewVoters/2 && len(best) >= fewVoters:
		best = best[:fewVoters]
	default:
		best = best[:len(current)]
	}
	ids := make([]uint64, len(best))
	for i, s := range best {
		ids[i] = s.id
	}
	slices.Sort(ids)
	return ids
}

// candidates returns the replicas that may vote, best first. The list begins with the best fit replica of
// each zone, and continues with the second best of each.
func candidates(leader uint64, all []standing) []standing {
	var roomy, short []standing
	for _, s := range all {
		switch {
		case s.rank(leader) == rankNone:
		case s.short:
			short = append(short, s)
		default:
			roomy = append(roomy, s)
		}
	}
	best := slices.Concat(roomy, short)
	slices.SortStableFunc(best, func(a, b standing) int { return cmp.Compare(a.rank(leader), b.rank(leader)) })

	spread := best[:countStandings(best, func(s standing) bool { return s.rank(leader) <= rankLearner })]
	round, taken := map[uint64]int{}, map[string]int{}
	for _, s := range spread {
		round[s.id] = taken[s.zone]
		taken[s.zone]++
	}
	slices.SortStableFunc(spread, func(a, b standing) int { return cmp.Compare(round[a.id], round[b.id]) })
	return best
}

// survivesZone reports whether no known zone has a majority of the given voters.
func survivesZone(voters []standing) bool {
	return !slices.ContainsFunc(voters, func(v standing) bool {
		return v.zone != "" && countStandings(voters, func(s standing) bool { return s.zone == v.zone }) > len(voters)/2
	})
}

func currentVoters(all []standing) (ids []uint64) {
	for _, s := range all {
		if s.voter {
			ids = append(ids, s.id)
		}
	}
	return ids
}

// assumeFilled returns a copy of the standings in which the selected replicas have caught up.
func assumeFilled(all []standing, selected func(standing) bool) []standing {
	all = slices.Clone(all)
	for i, s := range all {
		all[i].filled = s.filled || selected(s)
	}
	return all
}

func countStandings(all []standing, selected func(standing) bool) (n int) {
	for _, s := range all {
		if selected(s) {
			n++
		}
	}
	return n
}
