package workflow_test

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/workflow"
)

// attemptTimes records how long attempts have run.
type attemptTimes struct {
	mu  sync.Mutex
	all []time.Duration
}

// add must be deferred by an attempt.
func (l *attemptTimes) add(began time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, time.Since(began).Round(time.Minute))
}

func (l *attemptTimes) want(t *testing.T, want ...time.Duration) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.Equal(l.all, want) {
		t.Errorf("the attempts took %v, want %v", l.all, want)
	}
}

// work takes three minutes. It calls the given function every 20 s.
func (l *attemptTimes) work(a *workflow.Attempt, each func() error) (int, error) {
	defer l.add(time.Now())
	for range 9 {
		select {
		case <-a.Done():
			return 0, a.Err()
		case <-time.After(20 * time.Second):
		}
		if err := each(); err != nil {
			return 0, err
		}
	}
	return 0, nil
}

func TestJobsHaveTheDefaultTimeoutOfTasks(t *testing.T) {
	t.Parallel()
	silent := func(*workflow.Attempt) error { return nil }
	writes := func(a *workflow.Attempt) error {
		_, err := handles.NewCounter(a.Afresh(), "progress").Add(a, 1)
		return err
	}
	for name, row := range map[string]struct {
		each     func(*workflow.Attempt) error
		deadline time.Duration
		want     []time.Duration
	}{
		"silent": {each: silent, want: []time.Duration{time.Minute, 2 * time.Minute, 3 * time.Minute}},
		"writes": {each: writes, want: []time.Duration{3 * time.Minute}},
		"renews a lock": {each: func(a *workflow.Attempt) error {
			lease, err := handles.NewLock(a, "l").Acquire(a, handles.LockOptions{})
			if err != nil {
				return err
			}
			return lease.Release(a)
		}, want: []time.Duration{time.Minute, 2 * time.Minute, 3 * time.Minute}},
		"has a deadline": {each: writes, deadline: 2 * time.Minute, want: []time.Duration{2 * time.Minute}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
				var times attemptTimes
				exports := workflow.NewQueue[int, int]("Exports")
				n.Deploy(exports.Kind(workflow.Limits{}, func(a *workflow.Attempt, _ int) (int, error) {
					return times.work(a, func() error { return row.each(a) })
				}))
				job := workflow.Job[int]{Request: 1}
				if row.deadline != 0 {
					job.Deadline = time.Now().Add(row.deadline)
				}
				if _, err := exports.Add.Call(t.Context(), n, "q", job); err != nil {
					t.Fatal(err)
				}
				bubble.Pass(10 * time.Minute)
				times.want(t, row.want...)
			})
		})
	}
}
