package actors

import (
	"fmt"

	"github.com/quern-io/quern/internal/observe/invariants"
)

// audit is one check of the invariants that the parts state beside their fields. They hold between
// quanta. An audit changes nothing, and does not allocate.
type audit struct {
	violated string // the first field whose invariant does not hold
	// The parts add up these totals, which must equal the shard's own.
	waiting, parked, dirty, committing int
}

// auditLimit bounds the cost of an audit, which skips the lists that are longer.
const auditLimit = 128

func (a *audit) require(field string, holds bool) {
	if !holds && a.violated == "" {
		a.violated = field
	}
}

// note records the result of a part in another package, which is the name of a field or "".
func (a *audit) note(violated string) { a.require(violated, violated == "") }

// checkInvariants ends the process if invariants are enabled and one of them does not hold.
func (s *shard) checkInvariants() {
	if invariants.Enabled {
		if field := s.audit(); field != "" {
			invariants.Fail(fmt.Sprintf("%s in shard %d", field, s.id))
		}
	}
}

// audit returns the name of a field whose invariant does not hold, or "".
func (s *shard) audit() string {
	a := new(audit)
	s.effects.audit(a)
	s.ownership.audit(a)
	s.replies.audit(a)
	s.gate.audit(a)
	s.waits.audit(a)
	s.watches.audit(a)
	a.note(s.timers.Audit(s.gate.busy()))
	s.sessions.audit(a)
	s.dedup.audit(a)
	s.transactions.audit(a)
	s.holds.audit(a)
	s.suspects.audit(a)
	s.admission.audit(a)
	a.note(s.outbox.Audit(s.gate.busy(), auditLimit))
	s.mail.audit(a)
	s.tasks.audit(a)
	s.collections.audit(a)
	s.subscriptions.audit(a)
	s.indexes.audit(a)
	if complete := s.residents.audit(a); complete {
		s.gate.auditGrains(a)
		a.require("shard.waiting", a.waiting == s.waiting.len())
		a.require("shard.parked", a.parked == s.parked.len())
	}
	return a.violated
}

// audit checks a resident grain, and what the features keep for it.
func (g *grain) audit(a *audit) {
	if g.is(dirty) {
		a.dirty++
	} else {
		a.require("dedupTable.changed", g.dedup() == nil || len(g.dedup().changed) == 0)
		a.require("guardTable.changed", g.guards() == nil || !g.guards().changed)
		a.require("inbox.changed", g.inbox() == nil || len(g.inbox().changed) == 0)
	}
	if g.is(committing) {
		a.committing++
	}
	x := g.extra
	a.require("extra.slow", g.is(busy) == (x != nil && x.slow != nil))
	a.require("extra.hold", g.is(held) == (x != nil && x.hold != nil) && g.flags&(held|busy) != held|busy)
	if x != nil {
		a.waiting += x.loadWaiters.len()
		a.parked += x.busyCalls.len()
		if x.hold != nil {
			a.parked += x.hold.calls.len()
		}
		if x.inbox != nil {
			x.inbox.auditQueues(a)
		}
		a.require("extra.pins", x.pins >= 0)
		a.require("extra.busyCalls", x.busyCalls.len() == 0 || g.is(busy))
	}
}
