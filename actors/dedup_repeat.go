package actors

import (
	"log/slog"
	"maps"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/problem"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A restore that goes back before a purge cannot repeat that purge itself, because it lacks the grain's
// kind. It stores a timer that is always due instead; see record.RepeatDue. The timer's turn purges the
// grain as an operator would, and deletes the timer in the same commit.

// repeatRetry is the delay in milliseconds after which a purge that could not run is tried again.
const repeatRetry = 1000

// repeatedPurge is the work of such a timer.
type repeatedPurge record.TimerKey

func (*repeatedPurge) needs() needs { return needsGrain | needsInbox | needsWorker | needsNoReply }

func (t *repeatedPurge) turn(s *shard, g *grain, c *call) {
	s.dedup.repeatPurge(g, c, (*record.TimerKey)(t))
	c.complete(nil)
}

func (d *dedup) repeatPurge(g *grain, c *call, t *record.TimerKey) {
	s := d.shard
	if _, done := d.repeated[g.address()]; done { // the timer may have been read before it was deleted
		return
	}
	if g.is(busy | held) {
		s.timers.SweepAt(s.now() + repeatRetry)
		return
	}
	c.info = &callinfo.Info{Kind: kind.Operator, Key: s.rt.cfg.Node}
	c.command = &quernv1.GrainCommand{Kind: g.kind.kind.Name(), Key: g.key, Method: kind.MethodPurge}
	c.reply = new(quernv1.GrainReply)
	before := g.size()
	changed, err := s.runHandler(g, c, c.command, c.reply)
	s.effects.apply(s, g, changed, before)
	if err != nil {
		if !isTemporary(err) {
			s.rt.log.Error("cannot repeat a purge after a restore", slog.String("kind", t.Kind), slog.String("key", t.Key),
				slog.Any("err", err), problem.Recent("Run the version of the program that has stored the grain."))
		}
		s.timers.SweepAt(s.now() + repeatRetry)
		return
	}
	s.gate.deleteRecord(record.AppendTimerKey(nil, t.Due, t.Class, t.Kind, t.Key))
	if d.repeated == nil {
		d.repeated = make(map[keyID]bool)
	}
	d.repeated[g.address()] = false
}

// repeatCommitted records that a grain's purge is durable, in case it was a repeated one.
func (d *dedup) repeatCommitted(g *grain) {
	if _, ok := d.repeated[g.address()]; ok {
		d.repeated[g.address()] = true
	}
}

// forgetRepeats forgets the repeated purges that a rollback has undone.
func (d *dedup) forgetRepeats() {
	maps.DeleteFunc(d.repeated, func(_ keyID, durable bool) bool { return !durable })
}
