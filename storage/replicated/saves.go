package replicated

import "go.etcd.io/raft/v3/raftpb"

// This file turns raft's writes into saves, and joins them so that they share a sync.

// save is what the disk has to keep before responses are delivered. An image comes first: it is
// installed when all was applied that was to be applied before it.
type save struct {
	image     received
	hard      *raftpb.HardState
	entries   []*raftpb.Entry
	sync      bool
	responses []*raftpb.Message
}

// addSave joins a write to the one that has not begun yet, so that both take one sync. Where there is nothing
// new but what is committed, responses wait for former writes alone.
func (c *core) addSave(m *raftpb.Message) {
	hard := c.hard
	if m.Term != nil || m.Vote != nil || m.Commit != nil {
		hard = &raftpb.HardState{Term: new(m.GetTerm()), Vote: new(m.GetVote()), Commit: new(m.GetCommit())}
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

// keepCommitted makes durable what is known to be committed. It is called for a change of the members: one
// that has forgotten it after a start would ask former voters, which are perhaps gone for good.
func (c *core) keepCommitted() {
	if len(c.saves) == 0 {
		c.saves = append(c.saves, &save{})
	}
	last := c.saves[len(c.saves)-1]
	last.hard, last.sync = c.hard, true
	c.votes.keeping = last
}

// appendEntries returns all with more behind them, which replace those of the same and of
// higher indexes.
func appendEntries(all, more []*raftpb.Entry) []*raftpb.Entry {
	kept := len(all)
	for kept > 0 && all[kept-1].GetIndex() >= more[0].GetIndex() {
		kept--
	}
	return append(all[:kept], more...)
}

// nextSave returns the next save, which the disk begins.
func (c *core) nextSave() *save {
	s := c.saves[0]
	c.saves, c.saving = c.saves[1:], true
	return s
}

// saved is called when all of a save is on disk.
func (c *core) saved(s *save) {
	c.saving = false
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
