package actors

import (
	"log/slog"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/problem"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A restore that goes back before a purge cannot repeat that purge itself, because it lacks the grain's
// kind. It stores a timer that is always due instead; see record.RepeatDue. A grain that is loaded with such
// a timer is doomed, and its calls wait as if it were still loading. The timer's turn purges the grain as an
// operator would, and deletes the timer in the same commit.

// repeatRetry is the delay in milliseconds after which a purge that could not run is tried again.
const repeatRetry = 1000

// repeatedPurge is the work of such a timer. It loads its grain itself, because any other work would wait.
type repeatedPurge struct{}

func (repeatedPurge) needs() needs { return needsWorker | needsNoReply }

func (repeatedPurge) turn(s *shard, _ *grain, c *call) {
	g := s.residents.findOrLoad(c.kindIndex, c.key, true)
	if _, noInbox := g.lacks(false, true); noInbox || g.is(loading) {
		s.residents.needsLoad(g, false, true)
		g.extras().loadWaiters.add(&s.waiting, c)
		return
	}
	if g.is(doomed) { // otherwise the timer was read before it was deleted
		s.dedup.repeatPurge(g, c)
	}
	c.complete(nil)
}

// doom makes the calls of a grain that has just been loaded wait for its purge.
func (d *dedup) doom(g *grain) {
	g.set(doomed)
	d.shard.queue(d.shard.rt.catalog.Index(g.kind.kind.Name()), g.key, repeatedPurge{}, nil)
}

func (d *dedup) repeatPurge(g *grain, c *call) {
	s, name := d.shard, g.kind.kind.Name()
	if g.is(held) {
		s.timers.SweepAt(s.now() + repeatRetry)
		return
	}
	c.info = &callinfo.Info{Kind: kind.Operator, Key: s.rt.cfg.Node}
	c.command = &quernv1.GrainCommand{Kind: name, Key: g.key, Method: kind.MethodPurge}
	c.reply = new(quernv1.GrainReply)
	before := g.size()
	changed, err := s.runHandler(g, c, c.command, c.reply)
	s.effects.apply(s, g, changed, before)
	if err != nil {
		if !isTemporary(err) {
			s.rt.log.Error("cannot repeat a purge after a restore", slog.String("kind", name), slog.String("key", g.key),
				slog.Any("err", err), problem.Recent("Run the version of the program that has stored the grain."))
		}
		s.timers.SweepAt(s.now() + repeatRetry)
		g.extras().loadWaiters.fail(err)
		return
	}
	s.gate.deleteRecord(record.RepeatMark(record.PurgeMark(name, g.key)))
	g.clear(doomed)
	s.residents.resumeLoaded(g)
}
