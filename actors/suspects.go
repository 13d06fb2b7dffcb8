package actors

import (
	"github.com/quern-io/quern/actors/internal/crashes"
	"github.com/quern-io/quern/internal/kind"
)

// suspects is the part that keeps handlers from crashing the process again and again. Package crashes
// decides; this part describes the runs to it, and keeps the calls that wait for its marks.
type suspects struct {
	part
	waiting waitQueue
}

// crashHost implements crashes.Shard.
type crashHost struct{ shardHost }

func (h crashHost) Wake() { h.suspects.waiting.resume() }

func (h crashHost) ForceCommit() {
	h.gate.force()
	h.owner.needsFlush = true
}

func (sp *suspects) audit(a *audit) { a.waiting += sp.waiting.len() }

func (sp *suspects) reset() { sp.shard.ownership.deferAll(&sp.waiting) }

// await gives a call another turn when the ledger wakes its runs.
func (sp *suspects) await(c *call) { sp.waiting.add(&sp.shard.waiting, c) }

// watch updates the flag doubted of a grain, and returns it.
func (sp *suspects) watch(g *grain) bool {
	g.clear(doubted)
	if g.kind.detaches && sp.shard.crashes.Watches(g.storedAddress()) {
		g.set(doubted)
	}
	return g.is(doubted)
}

func (g *grain) storedAddress() kind.Address {
	return kind.Address{Kind: g.kind.kind.Name(), Key: g.key}
}

// doubts reports whether the handlers of a call may need a mark before they run at g.
func (sp *suspects) doubts(g *grain, c *call) bool {
	return g.kind.detaches && (c.info.IsResent() || (g.is(doubted) && sp.watch(g)))
}

// admit reports whether a call may run its handler at g now, or its steps if there are any. If so, the caller
// runs them and calls Ledger.End. Otherwise admit has queued or completed the call.
func (sp *suspects) admit(g *grain, c *call, steps []Step) bool {
	s := sp.shard
	if !sp.doubts(g, c) {
		return true
	}
	verdict, err := s.crashes.BeginCall(sp.describe(g, c, steps))
	if err != nil {
		c.complete(err)
	} else if verdict == crashes.Wait {
		sp.waiting.add(&s.waiting, c)
	}
	return verdict == crashes.Proceed
}

// describe returns the run of a call at g, or of its steps if there are any.
func (sp *suspects) describe(g *grain, c *call, steps []Step) crashes.Call {
	rt := sp.shard.rt
	hash := func() (kind.Hash, error) {
		if steps != nil {
			return rt.kinds.hashSteps(steps)
		}
		return rt.hash(&Operation{Method: c.method, Command: c.command}, c.kindIndex, nil)
	}
	_, polled := c.work.(*polledRead)
	return crashes.Call{
		Grain: g.storedAddress(), Method: methodName(c.method, c.command), Command: c.command, Steps: steps,
		Resent: c.info.IsResent(), Polled: polled, Hash: hash,
	}
}

// admitMessage is like admit. If the result is Wait, it has arranged for another turn, and c must not be
// completed unless it brings further messages. If the result is Refuse, the message has been parked.
func (sp *suspects) admitMessage(g *grain, ib *inbox, msg *message, c *call) crashes.Verdict {
	s := sp.shard
	verdict := s.crashes.BeginMessage(g.storedAddress(), &msg.MessageRecord, msg.doubt, g.is(doubted) && sp.watch(g))
	switch {
	case verdict == crashes.Refuse:
		s.mail.markChanged(g, msg)
		s.mail.scheduleNext(g, ib, c)
	case verdict == crashes.Wait && c.takesMessage():
		ib.deferTurn(c)
		sp.waiting.add(&s.waiting, c)
	case verdict == crashes.Wait:
		s.mail.scheduleTurn(c.kindIndex, g)
	}
	return verdict
}

// admitAttempt is like admit for a task. If the result is Refuse, the task must wait until its NextAtMs.
func (sp *suspects) admitAttempt(g *grain, msg *message, c *call) crashes.Verdict {
	s := sp.shard
	verdict := s.crashes.BeginAttempt(g.storedAddress(), &msg.MessageRecord)
	if verdict == crashes.Wait {
		sp.waiting.add(&s.waiting, c)
	}
	return verdict
}

// expect asks early for the mark of some steps that must wait for other things first. A transaction would otherwise
// keep its grains held while it waits for one mark after another.
func (sp *suspects) expect(g *grain, c *call, steps []Step) {
	if sp.doubts(g, c) {
		sp.shard.crashes.Expect(sp.describe(g, c, steps))
	}
}
