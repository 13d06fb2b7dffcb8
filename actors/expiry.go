package actors

import (
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A state that has a due time gets a turn without a command once that time has come. Counters, map entries, sessions and
// the grains of user-defined kinds expire in that turn. It precedes any turn that would see the state, so nothing
// depends on the grain's timer but the grains that nobody calls; see timers.go.
//
// Each driver either calls shard.expire first, or leaves a grain for which shard.isDue is true to one that does. A grain
// does not expire while it is held or busy, because the transaction or the handler has begun before the due time, and may
// move it. Even reads then wait. Nor does it expire before its earlier reminders have run; see mail_expiry.go. Queries read
// records without turns, and ask kind.Expired.

// isDue reports whether a grain must expire before a call may see its state. The result does not change from false to true
// within the turns of one call.
func (s *shard) isDue(g *grain) bool {
	due := g.state.Due()
	if due == 0 {
		return false
	}
	if g.kind.userCode { // the program's handlers can make a batch long
		s.clock.catchUp()
	}
	return due <= s.now()
}

// awaitsExpiry reports whether a read or a watch of a busy grain must wait for the grain's handler. The grain's own reads
// need not, or a slow reminder that makes one could never run late.
func (s *shard) awaitsExpiry(g *grain, c *call) bool {
	if !s.isDue(g) || c.asksRuntime() {
		return false
	}
	return !c.info.FromGrain() || !s.rt.catalog.IsGrain(g.storedAddress(), c.info.Kind, c.info.Key)
}

// expire gives a grain that is due its turn, ahead of the turn of c. If it fails, c must not run, because c would see an
// expired state. After errInboxUnread, c may try again as if its handler had returned that error.
func (s *shard) expire(g *grain, c *call) error {
	if !s.isDue(g) || g.is(held|busy) {
		return nil
	}
	if g.kind.userCode {
		if c.finished { // the call is a read that has run before the due time
			return nil
		}
		return s.expireUserGrain(g, c)
	}
	if ses := g.session(); ses != nil {
		waits := c.parked() && c.session.ID == g.key
		if waits || (g.extra != nil && g.extra.pins > 0) { // the session has calls that are waiting or were just resumed
			ses.Expires = s.now() + sessionKept
			s.gate.markDirty(g)
			return nil
		}
		s.sessions.endSession(g)
		return nil
	}
	before := g.size()
	changed, err := s.runHandler(g, c, nil, c.reply)
	s.effects.apply(s, g, changed, before)
	return expiryFailed(err)
}

// expiryFailed returns the error for the calls of a grain whose expiry has ended with err, which may be nil.
func expiryFailed(err error) error {
	if err == nil || isNoAnswer(err) {
		return err
	}
	return failure.Wrap(err, failure.HandlerFailed, "cannot expire the grain's state: %v", err)
}

// expireUserGrain continues shard.expire for a user-defined kind. Ending the subscriptions to the grain's feeds may need
// entries that are not in memory. The expiry then runs again off the shard, in a call of its own, and the grain is busy.
func (s *shard) expireUserGrain(g *grain, c *call) error {
	if !s.mail.knowsReminders(g) {
		return errInboxUnread
	}
	if s.mail.delaysExpiry(g) {
		if !s.passesExpiring(c) {
			return s.mail.awaitReminders(g)
		}
		if !c.takesMessage() {
			s.mail.scheduleExpiring(g)
		}
		return nil
	}
	err := s.runExpiry(g, nil)
	switch stopOf(err) {
	case lacksEntry:
		return s.rerunExpiry(g, slowOf(err))
	case hasResult, lacksInbox:
	case parks, runsSlow, runsQuery, lacksRoom, needsSingle: // an expiry runs no handler of the program
	}
	return expiryFailed(err)
}

// rerunExpiry continues an expiry off the shard, and returns the error for the calls that need the grain.
func (s *shard) rerunExpiry(g *grain, rerun kind.Slow) error {
	name := g.kind.kind.Name()
	own := s.newWork(s.rt.catalog.StoredIndex(name), g.key, expiryRerun{}, nil)
	own.accepted = true
	own.command = &quernv1.GrainCommand{Kind: name, Key: g.key, Method: kind.MethodExpire}
	s.meter.begin(g, own)
	s.waits.beginSlow(g, own, rerun, nil)
	if !g.is(busy) {
		return s.waits.refusedSlow()
	}
	return errInboxUnread
}

// passesExpiring reports whether a call may run while the reminders of its grain delay the expiry. That is so for the shard's
// own work, for visits and imports, and for the methods with which an operator finds and removes a reminder that is stuck.
func (s *shard) passesExpiring(c *call) bool {
	if c.work != nil {
		return c.internal()
	}
	if c.steps != nil {
		return s.rt.kinds.gathers(c.kindIndex)
	}
	switch q := c.command.(type) {
	case *kind.Visit:
		return true
	case *quernv1.GrainCommand:
		return strings.HasPrefix(q.GetMethod(), "$") && q.GetMethod() != invoke.GrainFollow && q.GetMethod() != kind.MethodEdit
	default:
		return false
	}
}

// runExpiry deletes a user-defined grain that is due. The second argument is nil, or the rerun that has ended. None of the
// program's code runs, so the turn needs neither admission nor the supervision of shard.runHandler.
func (s *shard) runExpiry(g *grain, rerun *slowCall) error {
	before := g.size()
	s.effects.begin(g)
	s.turnArg.Enter(g.key)
	s.turnArg.Ended = nil
	if rerun != nil {
		s.turnArg.Ended = rerun.handler
		s.effects.useEntries(rerun.entries)
	} else if g.is(hasCollections) {
		s.effects.useEntries(s.collections.open(g))
	}
	changed, err := s.effects.run(g, nil, nil, s.indexes.maintains(g))
	if err != nil {
		s.effects.undo(g)
		return err
	}
	s.mail.expire(g)
	s.locals.delete(g)
	s.effects.apply(s, g, changed, before)
	return nil
}

// expiryRerun is the work of an expiry that has left the shard.
type expiryRerun struct{}

func (expiryRerun) needs() needs { return needsGrain | needsInbox | needsNoReply }

// turn adopts the result of the rerun. If that was interrupted, shard.expire has already begun again.
func (expiryRerun) turn(s *shard, g *grain, c *call) {
	var err error
	switch {
	case !c.finished:
	case c.slow.broken != nil:
		err = s.waits.slowFailed(g, c)
	default:
		err = expiryFailed(s.runExpiry(g, c.slow))
	}
	if err != nil { // otherwise each waiting call would start another rerun at once
		s.waits.failBusy(g, func(*call) error { return err })
	}
	c.complete(nil)
}
