package actors

import "github.com/quern-io/quern/actors/internal/commit"

// The next commits of several shards can form a joint, which the store writes all or none; package commit has the
// rules. To each of those shards, its part is an ordinary commit. If that part is refused only for the sake of
// another shard, the calls that have waited for it run again; see gate.undoAll.

// join puts the next commits of this shard and some others into one joint. The caller must be the runner of all.
func (gt *gate) join(others []*shard) commit.JoinResult {
	candidates := append(make([]commit.Candidate, 0, 8), gt.candidate())
	for _, o := range others {
		candidates = append(candidates, o.gate.candidate())
	}
	result := commit.Join(candidates)
	if result == commit.Joined {
		gt.enterJoint()
		for _, o := range others {
			o.gate.enterJoint()
		}
	}
	return result
}

func (gt *gate) candidate() commit.Candidate {
	s := gt.shard
	return commit.Candidate{Member: &gt.member, Lane: s.rt.lanes.Of(s.id), Behind: gt.inFlight, Bytes: gt.weight}
}

func (gt *gate) enterJoint() {
	gt.force() // even an empty part proves the shard's epoch, and fails if its commit in flight does
	gt.requireAll()
	gt.announce()
}

// mayJoin reports whether the shard's next commit is likely to succeed. Otherwise it should not take others with it.
func (gt *gate) mayJoin() bool { return !gt.rolledBack }

// joined reports whether the next commit is in a joint.
func (gt *gate) joined() bool { return gt.member.Joined() }

// owes reports whether the next commit must start before the shard can join others.
func (gt *gate) owes() bool { return gt.member.Owes() }

// breakJoint keeps the other shards of the joint, if there is one, from waiting for this shard. Any goroutine may
// call it. Unless replies wait for commits, nobody is kept waiting, and acknowledged writes would be lost.
func (gt *gate) breakJoint() {
	if gt.shard.rt.gated {
		gt.member.Break()
	}
}
