package replicated

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/observe/invariants"
)

// This file turns raft's writes into saves, and merges the writes so that they share a sync.

// save is data that must be on disk before its responses are delivered. If a save includes a
// snapshot, the snapshot is installed before the rest of the save is written, but only once all
// earlier entries have been applied.
type save struct {
	image     received
	hard      *raftpb.HardState
	entries   []*raftpb.Entry
	sync      bool
	responses []*raftpb.Message
}

// addSave merges a write into the save that has not started yet, so that the write and that save
// share one sync. A write that changes only the commit index needs no sync, so its responses are
// delivered as soon as the earlier writes are done.
func (c *core) addSave(m *raftpb.Message) {
	hard := c.hard
	if m.Term != nil || m.Vote != nil || m.Commit != nil {
		hard = &raftpb.HardState{Term: new(m.GetTerm()), Vote: new(m.GetVote()), Commit: new(m.GetCommit())}
	}
	if invariants.Enabled {
		c.checkHard(hard)
	}
	voted := hard.GetTerm() != c.hard.GetTerm() || hard.GetVote() != c.hard.GetVote()
	c.hard = hard
	if !voted && len(m.GetEntries()) == 0 && m.GetSnapshot() == nil && !c.saving && len(c.saves) == 0 {
		c.deliver(m.GetResponses())
		return
	}
	var s *save
	if n := len(c.saves); n > 0 && m.GetSnapshot() == nil {
		s = c.saves[n-1]
	} else {
		s = &save{}
		c.saves = append(c.saves, s)
	}
	if m.GetSnapshot() != nil {
		s.image, c.image = c.image, nil
	}
	s.hard, s.sync = hard, s.sync || voted || len(m.GetEntries()) > 0
	if n := len(m.GetEntries()); n > 0 {
		s.entries = appendEntries(s.entries, m.GetEntries())
		c.last = m.GetEntries()[n-1].GetIndex()
		for id, until := range c.owed {
			c.owed[id] = min(until, c.last)
		}
	}
	s.responses = append(s.responses, m.GetResponses()...)
}

// keepCommitted makes the commit index durable. The method is called for a membership change,
// because a replica that forgot the change in a restart would ask for votes from the old voters,
// which may be gone permanently.
func (c *core) keepCommitted() {
	if len(c.saves) == 0 {
		c.saves = append(c.saves, &save{})
	}
	last := c.saves[len(c.saves)-1]
	last.hard, last.sync = c.hard, true
	c.votes.keeping = last
}

// appendEntries appends the second list of entries to the first, replacing any entries with the
// same or higher indexes.
func appendEntries(all, more []*raftpb.Entry) []*raftpb.Entry {
	kept := len(all)
	for kept > 0 && all[kept-1].GetIndex() >= more[0].GetIndex() {
		kept--
	}
	return append(all[:kept], more...)
}

// maySave reports whether the next save may start. The argument is set while entries are being applied.
//
// A replica that catches up may save entries faster than it applies them, and has them in memory until then. It
// slows the leader down by delaying a save whose entries the others have already committed.
func (c *core) maySave(applying bool) bool {
	if c.saving || len(c.saves) == 0 {
		return false
	}
	if !applying && len(c.applies) == 0 {
		return true
	}
	s := c.saves[0]
	if s.image != nil {
		return false
	}
	committed := len(s.entries) > 0 && c.last <= c.announced
	return !committed || c.leader == raft.None || c.applyStalled || !c.disk.Backlogged()
}

// nextSave removes the next save from the queue and marks the disk as busy.
func (c *core) nextSave() *save {
	s := c.saves[0]
	c.saves, c.saving = c.saves[1:], true
	return s
}

// saved is called when a save is completely on disk.
func (c *core) saved(s *save) {
	c.saving = false
	c.savedCommit = s.hard.GetCommit()
	if s == c.votes.keeping {
		c.votes.keeping = nil
	}
	if s.image != nil {
		c.applied, c.appliedTerm = s.image.Meta().GetIndex(), s.image.Meta().GetTerm()
		c.proposals.skipped()
		c.barriers.reached(c.applied)
	}
	c.deliver(s.responses)
}
