package actors

import (
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/quern-io/quern/actors/internal/isolation/hangs"
	"github.com/quern-io/quern/actors/internal/telemetry"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// A user's handler that does not return blocks its shard, and Go cannot stop a goroutine. The
// sweeper therefore watches running handlers. A handler that runs for too long is detached: the shard
// continues with the grain's state from before the turn, and whatever the handler still does has no
// effect. Package hangs has the limits, and keeps that handler from blocking a shard again.

// watchdog is the part that watches the running handler from the sweeper's goroutine. The watchdog
// outlives activations, because the sweeper keeps using it from one activation to the next.
type watchdog struct {
	part
	timer        hangs.Watchdog
	anyContained bool // the result of hangs.Node.AnyContained at the last check
}

// maxJointDelay is how long a handler may delay the commits of the shards that are joined with its own.
const maxJointDelay = 500 * time.Millisecond

// check detaches a handler that runs for too long. The sweeper calls this method.
func (wd *watchdog) check(now time.Time) {
	s := wd.shard
	if anyContained := s.rt.hangs.AnyContained(); anyContained != wd.anyContained {
		wd.anyContained = anyContained
		s.box.post(s.admission.update)
	}
	elapsed := now.Sub(clockOrigin) - s.rt.hangs.Paused()
	if run, after := wd.timer.Check(s.rt.hangs, s.turnArg.Outside, elapsed); run != nil {
		wd.abandonHandler(run, after)
	} else if wd.timer.Stalls(s.turnArg.Outside, elapsed, maxJointDelay) {
		s.rt.suspendRunAhead(now)
		s.published.Load().gate.breakJoint()
	}
}

// confine says whether the next user code gets the short time limit; see hangs.Node.Confine.
func (wd *watchdog) confine(confined bool) { wd.timer.SetConfined(confined) }

// returned is called when a detached handler ends; see hangs.Watchdog.Returned.
func (wd *watchdog) returned(last uint64) { wd.timer.Returned(wd.shard.rt.hangs, last) }

// handlerWasLong logs a handler that blocked its shard for too long, once the handler has returned.
func (wd *watchdog) handlerWasLong() {
	took := wd.timer.Took(time.Since(clockOrigin) - wd.shard.rt.hangs.Paused())
	method, key := wd.running()
	wd.shard.rt.log.Warn(fmt.Sprintf("%s blocked its shard for %v; a handler that waits must take a *grains.SlowTurn", method, took.Round(100*time.Millisecond)), //nolint:sloglint // says what to do
		slog.String("method", method), slog.String("key", key), slog.Duration("took", took))
}

// running returns the method and the key of the running turn.
func (wd *watchdog) running() (method, key string) {
	s := wd.shard
	c := s.current
	if c == nil {
		return "", s.turnArg.Key()
	}
	return s.runningMethod(c), s.turnArg.Key()
}

// runningMethod is like call.runningMethod, but also knows the steps of transactions.
func (s *shard) runningMethod(c *call) string {
	if st := s.transactions.runningStep(); st != nil && st.Call != nil {
		return methodName(c.method, st.Command)
	}
	return c.runningMethod()
}

// runningMethod returns the name of the method whose handler runs for the call.
func (c *call) runningMethod() string {
	if r := c.runner; r != nil {
		return methodName(r.cmd.Method.Procedure, r.method.messages.request.Message)
	}
	return methodName(c.method, c.command)
}

// handlerOf names the declared handler that a series measures.
func handlerOf(of *telemetry.Series) hangs.Handler {
	return hangs.Handler{Kind: of.Kind, Method: of.Method}
}

// handlerOf names the program's code that runs for a call. The series is nil unless that code is a declared
// handler.
func (s *shard) handlerOf(of *telemetry.Series, g *grain, c *call) hangs.Handler {
	if of != nil {
		return handlerOf(of)
	}
	h := hangs.Handler{Kind: s.rt.catalog.CurrentName(g.kind.kind.Name()), Method: s.runningMethod(c)}
	h.Method = strings.TrimPrefix(strings.TrimPrefix(h.Method, h.Kind+"/"), g.kind.kind.Name()+"/")
	return h
}

// abandonHandler detaches the running handler and hands the shard to another goroutine.
func (wd *watchdog) abandonHandler(run *hangs.Run, after time.Duration) {
	s := wd.shard
	defer s.box.takeOver()
	method, key := wd.running()
	c := s.current
	s.current = nil
	s.needsFlush = true
	s.turnArg.Face = nil // the detached handler keeps using the current wrapper, so later turns need a new one
	s.crashes.Abandon()
	s.collections.abandon()
	s.effects.abandon()
	if c == nil {
		s.mail.endTurn()
		return
	}
	if c.txn != nil {
		defer c.txn.takeOver(s)
	}
	g := s.transactions.abandon()
	switch {
	case c.runner != nil:
		g = c.runner.grain
	case g == nil:
		g = s.residents.lookup(c.kindIndex, c.key)
	}
	if g != nil {
		h := s.handlerOf(s.meter.runningSeries(), g, c)
		s.rt.hangs.Abandon(run, hangs.Hang{Handler: h, Key: key, After: after, Func: ".(*shard).runHandler", Receiver: s})
		wd.detach(g)
	}
	s.admission.update()
	why := failure.New(failure.OutcomeUnknown, "%s is still running after %v; %s continues without it", method, after, key)
	s.meter.end(why)
	s.mail.abandonTurn(g, c)
	if c.runner != nil {
		s.abandonCommands(c, why)
	} else {
		c.complete(why)
	}
}

// detach restores a grain's state from before the turn.
func (*watchdog) detach(g *grain) {
	if d, ok := g.state.(kind.Detacher); ok {
		g.state = d.Detach()
		g.kind.undo = g.kind.kind.New()
	}
}
