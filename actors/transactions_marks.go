package actors

import "github.com/quern-io/quern/actors/internal/crashes"

// A turn that borrows shards needs the same crash marks as a transaction with holds: one in the shard of each grain
// outside the home, and one for all steps in the home. It asks for them together, so they delay it by one commit.

// awaitsMarks reports whether some mark is not durable. If so, it has arranged for another turn. All grains must
// have been found.
func (tx *transactions) awaitsMarks(c *call) bool {
	s, t := tx.shard, c.txn
	var awaited *party
	homeIsMarked := false
	for i := range t.parties {
		p := &t.parties[i]
		first := &c.steps[p.steps[0]]
		if first.Call == nil || (homeIsMarked && !p.borrowed) {
			continue
		}
		homeIsMarked = homeIsMarked || !p.borrowed
		if g := grainOf(first); p.mark == nil && p.shard.suspects.doubts(g, c) {
			p.mark = crashes.NewMark(p.shard.suspects.describe(g, c, p.markedSteps(c)))
		}
		if p.mark == nil {
			continue
		}
		verdict := p.shard.crashes.Arm(p.mark)
		if verdict == crashes.Refuse {
			tx.retryWithHolds(c)
			return true
		}
		if verdict == crashes.Wait && (awaited == nil || p.shard == s) { // a wait in the home needs no detour
			awaited = p
		}
	}
	switch {
	case awaited == nil:
		return false
	case awaited.shard == s:
		s.suspects.await(c)
	default:
		tx.awaitGrain(c, awaited)
	}
	return true
}

// markedSteps returns the steps that identify a party's mark.
func (p *party) markedSteps(c *call) []Step {
	if !p.borrowed {
		return c.steps
	}
	steps := make([]Step, len(p.steps))
	for i, step := range p.steps {
		steps[i] = c.steps[step]
	}
	return steps
}

// markedTurn runs the deciding turn of a transaction that has borrowed its shards.
func (tx *transactions) markedTurn(own *grain, c *call) {
	t := c.txn
	for i := range t.parties {
		t.parties[i].mark.Begin()
	}
	tx.decidingTurn(own, c)
	for i := range t.parties {
		t.parties[i].mark.End()
	}
}

// calledInHome returns the grain that has the home's mark in a transaction that borrows no shard, or nil.
func (c *call) calledInHome() *grain {
	for i := range c.steps {
		if st := &c.steps[i]; st.Call != nil && st.Grain != nil {
			return grainOf(st)
		}
	}
	return nil
}
