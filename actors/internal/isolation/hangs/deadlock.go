package hangs

import (
	"context"
	"slices"
	"strings"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
)

// maxGrains limits a search. A deadlock that the search misses ends when a deadline passes.
const maxGrains = 1024

// Waits is the reply to [kind.MethodWaits]. It identifies handlers by their IDs.
type Waits struct {
	// Handler is the slow handler that is running at the grain, or empty if there is none. Caller
	// is the handler that called the running handler.
	Handler string `json:"handler,omitempty"`
	Caller  string `json:"caller,omitempty"`
	// Queued lists the handlers whose calls wait for Handler to end.
	Queued []string `json:"queued,omitempty"`
	// Calls lists the grains that Handler is currently writing to.
	Calls []GrainName `json:"calls,omitempty"`
}

// GrainName identifies a grain.
type GrainName struct {
	Kind string `json:"kind"`
	Key  string `json:"key"`
}

// DeadlockVictims searches the graph from a grain whose part of it is known. It returns the errors of the calls that
// must fail at that grain, by the IDs of their callers.
func DeadlockVictims(ctx context.Context, to handles.Invoker, name GrainName, start *Waits) map[string]error {
	g := read(ctx, to, name, start)
	victims := make(map[string]error)
	for _, id := range start.Queued {
		if keys := g.cycle(name, start.Handler, id, make(map[GrainName]bool)); keys != nil {
			victims[id] = DeadlockError(name.Kind, keys)
		}
	}
	return victims
}

// DeadlockError describes a cycle by the keys of its grains. The first grain is of the given kind.
func DeadlockError(kind string, keys []string) error {
	return failure.New(failure.Deadlock, "%s/%s is waiting for this call (%s → %s); use Send to avoid the deadlock",
		kind, keys[0], strings.Join(keys, " → "), keys[0])
}

// waitGraph holds the grains that a handler waits for, directly or indirectly. The value is nil
// for a grain that has not replied.
type waitGraph map[GrainName]*Waits

// read reads the wait-for graph, breadth first.
func read(ctx context.Context, invoker handles.Invoker, name GrainName, start *Waits) waitGraph {
	graph := waitGraph{name: start}
	for next := start.Calls; len(next) > 0; {
		var questions []host.GrainRead
		for _, to := range next {
			if _, seen := graph[to]; !seen && len(graph) < maxGrains {
				graph[to] = nil
				questions = append(questions, host.GrainRead{Kind: to.Kind, Key: to.Key, Method: kind.MethodWaits})
			}
		}
		next = nil
		for i, w := range host.ReadGrains[Waits](ctx, invoker, questions) {
			if w != nil {
				graph[GrainName{questions[i].Kind, questions[i].Key}] = w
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
func (graph waitGraph) cycle(at GrainName, first, victim string, seen map[GrainName]bool) []string {
	seen[at] = true
	from := graph[at]
	for _, name := range from.Calls {
		to := graph[name]
		if to == nil {
			continue
		}
		if from.Handler == victim && to.Handler == first {
			return []string{at.Key}
		}
		runs := to.Caller == from.Handler
		queued := from.Handler < victim && slices.Contains(to.Queued, from.Handler)
		if seen[name] || (!runs && !queued) {
			continue
		}
		if keys := graph.cycle(name, first, victim, seen); keys != nil {
			return append([]string{at.Key}, keys...)
		}
	}
	return nil
}
