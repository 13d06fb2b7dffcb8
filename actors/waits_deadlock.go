package actors

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Slow handlers that call each other's grains can deadlock. If the cycle lies within one chain of
// calls, the last call of the chain detects the cycle immediately, because each call carries the
// list of its callers.
//
// Any other cycle includes two or more calls that are queued at busy grains. A shard looks for a
// cycle when a call is queued at one of its grains and that grain's handler is itself waiting for a
// write. The shard then reads the wait-for graph, starting at that grain. An edge counts only if
// the grains at both ends report the wait. Every shard on the cycle finds the cycle, but only the
// queued call whose caller has the greatest ID fails, so the other handlers continue.

const (
	// searchSweeps is the number of sweeps before the first search, and between searches.
	searchSweeps = 2
	// searchTimeout and searchGrains limit a search. A deadlock that the search misses ends when a
	// deadline passes.
	searchTimeout = 500 * time.Millisecond
	searchGrains  = 1024
)

// deadlockSearch is the state of the searches that begin at one handler.
type deadlockSearch struct {
	sweeps     int
	inProgress bool
}

// grainWaits is the reply to [kind.MethodWaits]. It identifies handlers by their IDs.
type grainWaits struct {
	// Handler is the slow handler that is running at the grain, or empty if there is none. Caller
	// is the handler that called the running handler.
	Handler string `json:"handler,omitempty"`
	Caller  string `json:"caller,omitempty"`
	// Queued lists the handlers whose calls wait for Handler to end.
	Queued []string `json:"queued,omitempty"`
	// Calls lists the grains that Handler is currently writing to.
	Calls []grainName `json:"calls,omitempty"`
}

type grainName struct {
	Kind string `json:"kind"`
	Key  string `json:"key"`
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
	index := r.kindOf(by.GetKind())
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
		return deadlockError(by.GetKind(), keys)
	}
	return nil
}

// deadlockError describes a cycle by the keys of its grains. The first grain is of the given kind.
func deadlockError(kind string, keys []string) error {
	return failure.New(failure.Deadlock, "%s/%s is waiting for this call (%s → %s); use Send to avoid the deadlock", kind, keys[0], strings.Join(keys, " → "), keys[0])
}

// waitsOf returns a grain's part of the wait-for graph.
func (wt *waits) waitsOf(g *grain) *grainWaits {
	s := wt.shard
	if !g.is(busy) || g.extra.slow.state.Load() != slowRuns {
		return new(grainWaits)
	}
	r := g.extra.slow
	w := &grainWaits{Handler: r.inner.Identity.ID(s.turnArg.Cluster(), g.kind.kind.Name(), g.key), Caller: r.call.caller()}
	for c := range g.extra.busyCalls.all {
		if id := c.caller(); id != "" {
			w.Queued = append(w.Queued, id)
		}
	}
	for _, to := range r.inner.OpenWrites() {
		if index := s.rt.kindOf(to.Kind); index < 0 || s.rt.kinds[index].userCode { // built-in kinds are never busy
			w.Calls = append(w.Calls, grainName{to.Kind, to.Key})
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
	start, name := wt.waitsOf(g), grainName{g.kind.kind.Name(), g.key}
	if len(start.Queued) == 0 || len(start.Calls) == 0 {
		return
	}
	r.search.inProgress = true
	s.activation.inBackground(searchTimeout, func(ctx context.Context) func() {
		graph, victims := s.rt.readWaitGraph(ctx, name, start), make(map[string]error)
		for _, id := range start.Queued {
			if keys := graph.cycle(name, start.Handler, id, make(map[grainName]bool)); keys != nil {
				victims[id] = deadlockError(name.Kind, keys)
			}
		}
		return func() {
			if r.search.inProgress = false; r.index >= 0 && r.state.Load() == slowRuns {
				wt.failBusy(g, func(c *call) error { return victims[c.caller()] })
			}
		}
	})
}

// waitGraph holds the grains that a handler waits for, directly or indirectly. The value is nil
// for a grain that has not replied.
type waitGraph map[grainName]*grainWaits

// readWaitGraph reads the wait-for graph, breadth first.
func (r *Runtime) readWaitGraph(ctx context.Context, name grainName, start *grainWaits) waitGraph {
	graph := waitGraph{name: start}
	for next := start.Calls; len(next) > 0; {
		var questions []grainQuery
		for _, to := range next {
			if _, seen := graph[to]; !seen && len(graph) < searchGrains {
				graph[to] = nil
				questions = append(questions, grainQuery{kind: to.Kind, key: to.Key, method: kind.MethodWaits})
			}
		}
		next = nil
		for i, w := range askGrains[grainWaits](ctx, r.cfg.Invoker, questions) {
			if w != nil {
				graph[grainName{questions[i].kind, questions[i].key}] = w
				next = append(next, w.Calls...)
			}
		}
	}
	return graph
}

// cycle looks for a path in the graph from the given grain to the victim, and returns the keys on
// that path. The argument named first identifies the handler at which the search began, and the
// victim is a handler whose call waits for that handler. The function considers only paths on which
// the victim has the greatest ID among the queued callers, and returns nil if there is no such
// path.
func (graph waitGraph) cycle(at grainName, first, victim string, seen map[grainName]bool) []string {
	seen[at] = true
	from := graph[at]
	for _, name := range from.Calls {
		to := graph[name]
		switch {
		case to == nil:
		case from.Handler == victim && to.Handler == first:
			return []string{at.Key}
		case seen[name]:
		case to.Caller == from.Handler, from.Handler < victim && slices.Contains(to.Queued, from.Handler):
			if keys := graph.cycle(name, first, victim, seen); keys != nil {
				return append([]string{at.Key}, keys...)
			}
		}
	}
	return nil
}
