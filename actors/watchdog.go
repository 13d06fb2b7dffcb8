package actors

import (
	"bytes"
	"fmt"
	"log/slog"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// A user's handler that does not return blocks its shard, and Go cannot stop a goroutine. The
// sweeper therefore watches running handlers. A handler that takes longer than the threshold
// slowHandler is logged. A handler that runs for the duration lostAfter is detached: the shard
// continues with the grain's state from before the turn, and whatever the handler still does has no
// effect.

const (
	slowHandler = time.Second
	lostAfter   = 5 * time.Second
	// A grain whose handler was detached rejects calls for the duration firstQuarantine. That
	// duration doubles with each further detached handler, up to maxQuarantine.
	firstQuarantine = 5 * time.Second
	maxQuarantine   = 5 * time.Minute
)

// watchdog is the part that watches the running handler from the sweeper's goroutine. The watchdog
// outlives activations, because the sweeper keeps using it from one activation to the next.
type watchdog struct {
	part
	call  uint64       // the number of the handler run that was last seen
	since atomic.Int64 // when that run was first seen, as the time since clockOrigin
}

// lostHandler records the handlers of a grain that did not return.
type lostHandler struct {
	method     string
	quarantine time.Duration
	until      int64 // by the shard's clock
}

// check logs or detaches a handler that runs for too long. The sweeper calls this method.
func (wd *watchdog) check(now time.Time) {
	out := wd.shard.turnArg.Outside
	running := out.Running()
	if running == 0 {
		return
	}
	passed := now.Sub(clockOrigin)
	if running != wd.call {
		wd.call = running
		wd.since.Store(int64(passed))
		return
	}
	took := passed - time.Duration(wd.since.Load())
	if took >= slowHandler {
		out.Note(running)
	}
	if took >= lostAfter && out.Take(running) {
		wd.loseHandler()
	}
}

// handlerWasLong logs a handler that blocked its shard for too long, once the handler has returned.
func (wd *watchdog) handlerWasLong() {
	took := time.Since(clockOrigin) - time.Duration(wd.since.Load())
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

// loseHandler detaches the running handler and hands the shard to another goroutine.
func (wd *watchdog) loseHandler() {
	s := wd.shard
	method, key := wd.running()
	c := s.current
	s.current = nil
	s.rt.log.Error(fmt.Sprintf("%s has been blocked in its turn for %v, possibly by a call to its own shard; use Send instead of such a call", method, lostAfter), //nolint:sloglint // as above
		slog.String("method", method), slog.String("key", key),
		slog.Duration("after", lostAfter), slog.String("stack", wd.stack()))
	s.counts.panics.Add(1)
	s.turnArg.Face = nil // the detached handler keeps using the current wrapper, so later turns need a new one
	s.mail.endTurn()
	s.collections.abandon()
	s.effects.abandon()
	if c != nil {
		g := s.transactions.abandon()
		switch {
		case c.runner != nil:
			g = c.runner.grain
		case g == nil:
			g = s.residents.lookup(c.kindIndex, c.key)
		}
		if g != nil {
			wd.detach(g)
			wd.quarantine(g.kind.grains.Get(g.key), method) // g may be a copy
		}
		why := failure.New(failure.OutcomeUnknown, "%s is still running after %v; %s continues without it", method, lostAfter, key)
		s.meter.end(why)
		if c.runner != nil {
			s.abandonCommands(c, why)
		} else {
			c.complete(why)
		}
	}
	s.box.takeOver()
}

// detach restores a grain's state from before the turn.
func (*watchdog) detach(g *grain) {
	if d, ok := g.state.(kind.Detacher); ok {
		g.state = d.Detach()
		g.kind.undo = g.kind.kind.New()
	}
}

// quarantine makes a grain reject calls for a while.
func (wd *watchdog) quarantine(g *grain, method string) {
	s := wd.shard
	x := g.extras()
	if x.lost == nil {
		x.lost = &lostHandler{quarantine: firstQuarantine / 2}
	}
	x.lost.method = method
	x.lost.quarantine = min(2*x.lost.quarantine, maxQuarantine)
	x.lost.until = s.now() + x.lost.quarantine.Milliseconds()
	g.set(quarantined)
	s.timers.SweepAt(x.lost.until)
}

// refuseQuarantined rejects a call while its grain is quarantined, and reports whether the call was
// rejected. It lifts a quarantine that has expired.
func (wd *watchdog) refuseQuarantined(g *grain, c *call) bool {
	s := wd.shard
	remaining := g.extra.lost.until - s.now()
	if remaining <= 0 {
		g.clear(quarantined)
		return false
	}
	if c.internal() {
		s.timers.SweepAt(g.extra.lost.until)
	}
	if ib := g.inbox(); ib != nil && c.takesMessage() {
		ib.called = false // the inbox's timer will schedule another turn
	}
	wait := time.Duration(remaining) * time.Millisecond
	c.complete(failure.New(failure.Overloaded, "%s of %s did not return; the grain rejects calls for %v", g.extra.lost.method, g.key, wait).After(wait))
	return true
}

// maxStacks limits the size of the goroutine dump that watchdog.stack searches.
const maxStacks = 64 << 20

// stack returns the stack of the goroutine that runs a turn of this shard.
func (wd *watchdog) stack() string {
	var all []byte
	for size := 1 << 20; len(all) == cap(all) && size <= maxStacks; size *= 2 {
		all = make([]byte, size)
		all = all[:runtime.Stack(all, true)]
	}
	turn := fmt.Appendf(nil, ".(*shard).runHandler(%p", wd.shard)
	for one := range bytes.SplitSeq(all, []byte("\n\n")) {
		if bytes.Contains(one, turn) {
			return string(one)
		}
	}
	return "not found"
}
