package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/grains"
)

// stops checks that a calm cluster repeats no task and skips no result if shards leave their nodes
// gracefully. The workload tasks covers the stops that coincide with other faults.
type stops struct {
	mu       sync.Mutex
	attempts map[string]int // by key
	// upset is set if a node has lost a shard's memory for another reason, such as an election.
	upset bool

	runner atomic.Pointer[machine] // has started the latest attempt
	rounds int                     // only the checking goroutine uses this field
}

const (
	stopKeys = 12
	// longestShift is well within the time that process.terminate leaves for tasks.
	longestShift = 4 * time.Second

	calmStop path = "graceful stop during tasks"
)

// These log messages explain why a task may run again.
var upsets = []string{"commit outcome unknown; reloading the shard", "shard lost: the store rejected this node's epoch", "stopped serving shards"}

// shift is the state of the kind Shifts, whose grains run one task each.
type shift struct {
	Started bool
	Results int
}

var (
	runShift     = grains.NewTask[time.Duration, none]("Shifts", "Run")
	startShift   = grains.Write[time.Duration, none]("Shifts", "Start")
	shiftResults = grains.Read[none, int]("Shifts", "Results")
)

func (s *stops) kind(m *machine) *grains.Kind {
	attempt := func(t *grains.TaskTurn, takes time.Duration) (none, error) {
		s.runner.Store(m)
		return s.attempt(t, takes)
	}
	return grains.New("Shifts",
		grains.OnWrite(startShift, func(e *shift, t *grains.Turn, takes time.Duration) (none, error) {
			if !e.Started {
				e.Started = true
				runShift.Start(t, takes)
			}
			return none{}, nil
		}),
		grains.OnTask(runShift, attempt, func(e *shift, _ *grains.Turn, r grains.Result[time.Duration, none]) error {
			e.Results++
			return r.Err
		}),
		grains.OnRead(shiftResults, func(e *shift, _ *grains.View, _ none) (int, error) { return e.Results, nil }))
}

func (s *stops) attempt(t *grains.TaskTurn, takes time.Duration) (none, error) {
	s.mu.Lock()
	s.attempts[t.Key()]++
	s.mu.Unlock()
	select {
	case <-time.After(takes):
		return none{}, nil
	case <-t.Done():
		return none{}, t.Err()
	}
}

// hear receives the log messages of all nodes.
func (s *stops) hear(message string) {
	if slices.Contains(upsets, message) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.upset = true
	}
}

// checkStops takes the shards from a node, by a restart or by a drain, while tasks are running. After a
// drain, the shards also return during tasks.
func (w *world) checkStops() bool {
	if !w.uses(drainedTasks) {
		return w.duringTasks("a restart", func(_ context.Context, runner *machine) error {
			runner.last().terminate()
			runner.start()
			w.eventually("the cluster is healthy after a restart", w.operator.healthy)
			return nil
		})
	}
	drain := func(_ context.Context, runner *machine) error {
		return w.operator.order(runner, runner.name, "draining")
	}
	uncordon := func(ctx context.Context, _ *machine) error { return w.operator.healthy(ctx) }
	return w.duringTasks("a drain", drain) && w.duringTasks("rebalancing", uncordon)
}

// duringTasks starts tasks, repeats an action until it succeeds, and checks the tasks. The action gets
// a machine that runs one of them.
func (w *world) duringTasks(what string, action func(context.Context, *machine) error) bool {
	s, via := &w.stops, w.members()[0]
	s.runner.Store(nil)
	s.mu.Lock()
	s.attempts, s.upset = make(map[string]int), false
	s.mu.Unlock()
	s.rounds++
	keys := make([]string, stopKeys)
	for i := range keys {
		keys[i] = fmt.Sprint("shift", s.rounds, "-", i)
	}
	start := func(ctx context.Context) error {
		return eachKey(keys, func(i int, key string) error {
			_, err := startShift.Call(ctx, via.running(), key, longestShift/time.Duration(1+i%4))
			return err
		})
	}
	act := func(ctx context.Context) error {
		if runner := s.runner.Load(); runner != nil {
			return action(ctx, runner)
		}
		return errors.New("no task has started")
	}
	ended := func(ctx context.Context) error {
		return eachKey(keys, func(_ int, key string) error {
			results, err := shiftResults.Call(ctx, via.running(), key, none{})
			if err == nil && results != 1 {
				err = fmt.Errorf("%s has received %d results", key, results)
			}
			return err
		})
	}
	if !w.eventually("tasks start before "+what, start) || !w.eventually(what+" begins", act) || !w.eventually("each task has one result after "+what, ended) {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.upset {
		return true
	}
	w.take(calmStop)
	for _, key := range keys {
		if n := s.attempts[key]; n != 1 {
			w.violate("%s made the task of %s run %d times", what, key, n)
		}
	}
	return !w.failed()
}
