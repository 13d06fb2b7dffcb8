package sim_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/storage"
)

// stops checks that a calm cluster repeats no task, and applies each of its writes and its result once, if shards move under
// running attempts. The workload tasks covers the stops that coincide with other faults.
type stops struct {
	mu       sync.Mutex
	attempts map[string][]*machine // by key
	// upset is set if a node has lost a shard's memory for another reason, such as an election. It is also set if a
	// node may run the previous release, beside which a move interrupts attempts.
	upset bool

	runner   atomic.Pointer[machine] // has started the latest attempt
	keptTask atomic.Bool             // see keepMovedTask
	rounds   int                     // only the checking goroutine uses this field
}

const (
	stopKeys = 12
	// longestShift is well within the time that process.terminate leaves for tasks.
	longestShift = 4 * time.Second

	// shiftSteps is the number of an attempt's writes to its grain.
	shiftSteps = 8

	calmStop    path = "graceful stop during tasks"
	movedResult path = "result from a former owner"
)

// These log messages explain why a task may run again.
var upsets = []string{"commit outcome unknown; reloading the shard", "shard lost: the store rejected this node's epoch", "stopped serving shards"}

// shift is the state of the kind Shifts, whose grains run one task each.
type shift struct {
	Started bool
	Steps   int
	Results int
}

var (
	runShift   = grains.NewTask[time.Duration, none]("Shifts", "Run")
	startShift = grains.Write[time.Duration, none]("Shifts", "Start")
	stepShift  = grains.Write[none, none]("Shifts", "Step")
	showShift  = grains.Read[none, shift]("Shifts", "Show")
)

func (s *stops) kind(m *machine) *grains.Kind {
	attempt := func(t *grains.TaskTurn, takes time.Duration) (none, error) {
		s.runner.Store(m)
		return s.attempt(t, m, takes)
	}
	return grains.New("Shifts",
		grains.OnWrite(startShift, func(e *shift, t *grains.Turn, takes time.Duration) (none, error) {
			if !e.Started {
				e.Started = true
				runShift.Start(t, takes)
			}
			return none{}, nil
		}),
		grains.OnTask(runShift, attempt, func(e *shift, t *grains.Turn, r grains.Result[time.Duration, none]) error {
			if e.Results > 0 {
				m.world.violate("%s has received the result of its task twice", t.Key())
			}
			if slices.Contains(s.ranElsewhere(m), t.Key()) {
				m.world.take(movedResult)
			}
			e.Results++
			return r.Err
		}),
		grains.OnWrite(stepShift, func(e *shift, _ *grains.Turn, _ none) (none, error) { e.Steps++; return none{}, nil }),
		grains.OnRead(showShift, func(e *shift, _ *grains.View, _ none) (shift, error) { return *e, nil }))
}

func (s *stops) attempt(t *grains.TaskTurn, m *machine, takes time.Duration) (none, error) {
	s.mu.Lock()
	s.attempts[t.Key()] = append(s.attempts[t.Key()], m)
	s.mu.Unlock()
	ticker := time.NewTicker(takes / shiftSteps)
	defer ticker.Stop()
	for range shiftSteps {
		select {
		case <-ticker.C:
		case <-t.Done():
			return none{}, t.Err()
		}
		if _, err := stepShift.Call(t, t.Afresh(), t.Key(), none{}); err != nil {
			return none{}, err
		}
	}
	return none{}, nil
}

// ranElsewhere returns the keys whose latest attempts have begun on another machine than m.
func (s *stops) ranElsewhere(m *machine) (keys []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, runners := range s.attempts {
		if runners[len(runners)-1] != m {
			keys = append(keys, key)
		}
	}
	return keys
}

// keepMovedTask plants the bug plan.keepsMovedTask in the batches of a machine. It returns the index of the batch that it has
// changed, or -1.
func (s *stops) keepMovedTask(m *machine, batches []storage.Batch) int {
	keys := s.ranElsewhere(m)
	endsTask := func(r storage.Record) bool {
		return r.Delete && r.Key[0] == 'm' && slices.ContainsFunc(keys, func(key string) bool { return bytes.Contains(r.Key, []byte(key)) })
	}
	at := slices.IndexFunc(batches, func(b storage.Batch) bool { return slices.ContainsFunc(b.Records, endsTask) })
	if at < 0 || s.keptTask.Swap(true) {
		return -1
	}
	batches[at].Records = slices.DeleteFunc(slices.Clone(batches[at].Records), endsTask)
	return at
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
	s.attempts, s.upset = make(map[string][]*machine), w.uses(quernUpgrade)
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
	shifts := make([]shift, len(keys))
	ended := func(ctx context.Context) error {
		return eachKey(keys, func(i int, key string) (err error) {
			shifts[i], err = showShift.Call(ctx, via.running(), key, none{})
			if err == nil && shifts[i].Results != 1 {
				err = fmt.Errorf("%s has received %d results", key, shifts[i].Results)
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
	for i, key := range keys {
		if n := len(s.attempts[key]); n != 1 || shifts[i].Steps != shiftSteps {
			w.violate("%s made the task of %s run %d times, and apply %d of its %d writes", what, key, n, shifts[i].Steps, shiftSteps)
		}
	}
	return !w.failed()
}
