package actors

import (
	"context"
	"time"

	"github.com/quern-io/quern/actors/internal/isolation/hangs"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file finds deadlocks among slow handlers; package hangs describes the design.

const (
	// searchSweeps is the number of sweeps before the first search, and between searches.
	searchSweeps = 2
	// searchTimeout limits a search. A deadlock that the search misses ends when a deadline passes.
	searchTimeout = 500 * time.Millisecond
)

// deadlockSearch is the state of the searches that begin at one handler.
type deadlockSearch struct {
	sweeps     int
	inProgress bool
}

// callers returns the handlers that wait for a call, outermost first.
func (c *call) callers() []*quernv1.GrainCaller {
	if q, ok := c.command.(interface{ GetCallers() []*quernv1.GrainCaller }); ok {
		return q.GetCallers()
	}
	return nil
}

// caller returns the ID of the handler that made the call, or "" if no handler did.
func (c *call) caller() string {
	if callers := c.callers(); len(callers) > 0 {
		return callers[len(callers)-1].GetId()
	}
	return ""
}

// runsAt reports whether a caller is a handler or a task of the grain g.
func (r *Runtime) runsAt(by *quernv1.GrainCaller, g *grain) bool {
	index := r.catalog.Index(by.GetKind())
	return by.GetKey() == g.key && index >= 0 && r.kinds[index].kind.Name() == g.kind.kind.Name()
}

// deadlock returns an error if the grain's running handler is among the callers of c.
func (wt *waits) deadlock(g *grain, c *call) error {
	callers := c.callers()
	for i, by := range callers {
		if !wt.shard.rt.runsAt(by, g) || by.GetAttempt() != 0 { // a task does not keep its grain busy
			continue
		}
		var keys []string
		for _, other := range callers[i:] {
			keys = append(keys, other.GetKey())
		}
		return hangs.DeadlockError(by.GetKind(), keys)
	}
	return nil
}

// waitsOf returns a grain's part of the wait-for graph.
func (wt *waits) waitsOf(g *grain) *hangs.Waits {
	s := wt.shard
	if !g.is(busy) || g.extra.slow.state.Load() != slowRuns {
		return new(hangs.Waits)
	}
	r := g.extra.slow
	w := &hangs.Waits{Handler: r.inner.Identity.ID(s.turnArg.Cluster(), g.kind.kind.Name(), g.key), Caller: r.call.caller()}
	for c := range g.extra.busyCalls.all {
		if id := c.caller(); id != "" {
			w.Queued = append(w.Queued, id)
		}
	}
	for _, to := range r.inner.OpenWrites() {
		if index := s.rt.catalog.Index(to.Kind); index < 0 || s.rt.kinds[index].userCode { // built-in kinds are never busy
			w.Calls = append(w.Calls, hangs.GrainName{Kind: to.Kind, Key: to.Key})
		}
	}
	return w
}

// searchDeadlock starts a search for cycles through the grain of a handler, if a cycle is possible
// and a search is due.
func (wt *waits) searchDeadlock(r *slowCall) {
	s := wt.shard
	g := r.grain
	if r.search.inProgress || !g.is(busy) || g.extra.busyCalls.len() == 0 {
		return
	}
	r.search.sweeps++
	if r.search.sweeps%searchSweeps != 0 {
		return
	}
	start := wt.waitsOf(g)
	name := hangs.GrainName{Kind: g.kind.kind.Name(), Key: g.key}
	if len(start.Queued) == 0 || len(start.Calls) == 0 {
		return
	}
	r.search.inProgress = true
	s.activation.inBackground(searchTimeout, func(ctx context.Context) func() {
		victims := hangs.DeadlockVictims(ctx, s.rt.cfg.Invoker, name, start)
		return func() {
			r.search.inProgress = false
			if r.index >= 0 && r.state.Load() == slowRuns {
				wt.failBusy(g, func(c *call) error { return victims[c.caller()] })
			}
		}
	})
}
