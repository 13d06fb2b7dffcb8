package actors

import (
	"encoding/json"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file has the events of a resident grain, and the questions about it; see lifecycle.go.

// grainChanged follows a turn that has changed a grain's state or collections. It may be omitted for
// a grain that is already dirty, unless the grain is watched or its state is a Sizer.
func (s *shard) grainChanged(g *grain) {
	if g.kind.detaches && s.polls.InUse() {
		s.polls.Changed(g.kind.kind.Name(), g.key)
	}
	if g.is(watched) {
		s.watches.noteChanged(g)
	}
	if g.is(watched | awaited) { // parked calls may depend on the grain's timer, so its commit must not be postponed
		s.needsFlush = true
		s.waits.changed(g)
	}
}

// grainCommitted follows the commit of a grain. The grain may be dirty again.
func (s *shard) grainCommitted(g *grain) { s.mail.rest(g) }

// grainDropped frees what the features hold for a grain that has left memory, for whatever reason.
func (s *shard) grainDropped(g *grain) {
	g.collections().Close()
	s.locals.evict(g)
	s.holds.dropped(g)
	s.mail.forgetBacklog(g)
}

// grainHeld follows the turn in which a transaction has reserved a grain. From then on, no cached reply
// may stand for its state.
func (s *shard) grainHeld(g *grain) {
	if g.kind.detaches && s.polls.InUse() {
		s.polls.Changed(g.kind.kind.Name(), g.key)
	}
}

// grainFreed resumes the work that was skipped while a grain was held.
func (s *shard) grainFreed(g *grain, kindIndex int) {
	if due := g.due(); due != 0 && due <= s.now() {
		s.timers.SweepAt(due)
	}
	s.mail.resumeInbox(g, kindIndex)
}

// rollbackGrain evicts a grain whose changes are rolled back because of err. Calls that wait for the
// grain's load start again.
func (s *shard) rollbackGrain(g *grain, err error) {
	s.residents.drop(g)
	if g.extra != nil {
		s.waits.dropSlow(g)
	}
	if g.inbox() != nil {
		s.tasks.rescan()
	}
	if g.extra != nil {
		g.extra.loadWaiters.resume()
		s.waits.rollback(g, err)
	}
}

// evictable reports whether the grain is durable and unused. Unused means that no call is waiting
// for the grain. A session must also have been idle for sessionPinned. A grain that is costly to load
// is evicted only to free memory.
func (g *grain) evictable(now int64, forMemory bool) bool {
	if g.is(loading | dirty | committing | busy | held) {
		return false
	}
	if x := g.extra; x != nil && (x.awaited() || x.collections.InUse()) {
		return false
	}
	if ib := g.inbox(); ib != nil && (ib.inUse() || (ib.costly() && !forMemory)) {
		return false
	}
	if g.kind.pins {
		if p, ok := g.state.(Pinner); ok && p.Pinned() {
			return false
		}
	}
	ses := g.session()
	return ses == nil || !ses.IsOpen() || now-ses.Used >= sessionPinned
}

// awaited reports whether a call or a load refers to the grain.
func (x *extra) awaited() bool {
	return x.loadWaiters.len() > 0 || x.pins > 0 || x.loadGuards || x.loadInbox || len(x.waiters) > 0
}

// tidy frees g.extra if it is empty.
func (g *grain) tidy() {
	if x := g.extra; x != nil && x.dedup == nil && x.guards == nil && x.inbox == nil && x.collections == nil &&
		x.listing == nil && !x.awaited() && x.slow == nil && x.busyCalls.len() == 0 && x.hold == nil {
		g.extra = nil
	}
}

// weight returns how much the grain counts toward the resident limit.
func (g *grain) weight() int {
	if ses := g.session(); ses != nil {
		return 1 + ses.Weight()
	}
	n := 1
	if t := g.guards(); t != nil {
		n += len(t.marks)
	}
	if ib := g.inbox(); ib != nil {
		n += ib.weight()
	}
	return n
}

// bytes estimates the memory of a grain. It counts the state and the messages by their encoded size.
func (g *grain) bytes() int {
	n := grainBytes + len(g.key) + g.size()
	if t := g.dedup(); t != nil {
		n += t.bytes()
	}
	if ib := g.inbox(); ib != nil {
		n += ib.memory()
	}
	if g.collections() != nil {
		n += collectionsBytes
	}
	if g.is(listed) {
		n += g.listing().Bytes()
	}
	return n
}

// due returns the time of the timer of the grain's state record, or 0.
func (g *grain) due() int64 {
	if g.is(listed) {
		return host.Earlier(g.state.Due(), g.listing().Expires())
	}
	return g.state.Due()
}

// aboutGrain handles a query about the grain's messages, waiting calls or hold, which the kind has
// passed on to the runtime.
func (s *shard) aboutGrain(g *grain, c *call) (changed bool, err error) {
	command, _ := c.command.ProtoReflect().Interface().(*quernv1.GrainCommand)
	reply, _ := c.reply.ProtoReflect().Interface().(*quernv1.GrainReply)
	var answer any
	switch {
	case reply != nil && command.GetMethod() == kind.MethodWaits:
		answer = s.waits.waitsOf(g)
	case reply != nil && command.GetMethod() == kind.MethodHold:
		answer = s.holds.describe(g)
	case command.GetMethod() == kind.MethodLoss:
		return false, s.suspects.receiveReport(c, command.GetRequest())
	default:
		return s.mail.query(g, c)
	}
	reply.Encoding = quernv1.Encoding_ENCODING_JSON
	reply.Reply, err = json.Marshal(answer)
	return false, err
}
