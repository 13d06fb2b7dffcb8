package workflow_test

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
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

func TestStepsAndJobsRunAtMostOnce(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		var calls atomic.Int32
		hang := func(a *workflow.Attempt, _ int) (int, error) {
			calls.Add(1)
			<-a.Done()
			return 0, a.Err()
		}
		wires, pay := workflow.NewQueue[int, int]("Wires").AtMostOnce(), workflow.NewStep[int, int]("Pay").AtMostOnce()
		payout := workflow.New[int, int]("Payout")
		deploy := func() {
			n.Deploy(wires.Kind(workflow.Limits{}, hang), payout.Kind(pay.Do, workflow.OnStep(pay, hang)))
			bubble.Pass(10 * time.Second)
		}
		deploy()
		_, added := wires.Add.Call(t.Context(), n, "q", workflow.Job[int]{Request: 1})
		_, started := payout.Start.Call(t.Context(), n, "r", 1)
		bubble.Pass(time.Second)
		_, retried := payout.Retry.Call(t.Context(), n, "r", struct{}{}) // it starts other pending steps again
		if err := errors.Join(added, started, retried); err != nil {
			t.Fatal(err)
		}
		deploy()

		if calls.Load() != 2 {
			t.Errorf("the step and the job have run %d times together", calls.Load())
		}
		dead, err := wires.Dead.Call(t.Context(), n, "q", "")
		if err != nil || len(dead) != 1 || !errors.Is(dead[0].Fault.Err(), failure.OutcomeUnknown) {
			t.Errorf("the dead jobs are %+v, %v", dead, err)
		}
		status, err := payout.Status.Call(t.Context(), n, "r", struct{}{})
		if err != nil || !errors.Is(status.Fault.Err(), failure.OutcomeUnknown) {
			t.Errorf("the run has the status %+v, %v", status, err)
		}
		if err := n.TryDeploy(wires.Kind(workflow.Limits{}, nil)); err == nil || !strings.Contains(err.Error(), "only a queue with a function") {
			t.Errorf("a queue with workers got %v", err)
		}
	})
}

func TestFaultOfAStepThatHasRunHasAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		pay, payout := workflow.NewStep[string, string]("Pay").AtMostOnce(), workflow.New[string, string]("Payout")
		n.Deploy(payout.Kind(pay.Do, workflow.OnStep(pay, func(_ *workflow.Attempt, how string) (string, error) {
			if how == "fails" {
				return "", errors.New("the connection was lost")
			}
			return strings.Repeat("x", 300<<10), nil
		})))
		for _, how := range []string{"fails", "returns too much"} {
			if _, err := payout.Start.Call(t.Context(), n, how, how); err != nil {
				t.Fatal(err)
			}
			bubble.Pass(time.Minute)
			status, err := payout.Status.Call(t.Context(), n, how, struct{}{})
			if err != nil || failure.OutcomeOf(status.Fault.Err()) != failure.Unknown {
				t.Errorf("a step that %s leaves the fault %+v, %v", how, status.Fault, err)
			}
		}
	})
}

func TestDeadlineDoesNotHideThatAJobHasRun(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		wires := workflow.NewQueue[int, int]("Wires").AtMostOnce()
		n.Deploy(wires.Kind(workflow.Limits{Total: workflow.Limit{Running: 1}}, func(a *workflow.Attempt, _ int) (int, error) {
			<-a.Done()
			return 0, a.Err()
		}))
		for _, job := range []workflow.Job[int]{
			{ID: "begun", Deadline: time.Now().Add(30 * time.Second)},
			{ID: "waiting", Deadline: time.Now().Add(20 * time.Second)},
		} {
			if _, err := wires.Add.Call(t.Context(), n, "q", job); err != nil {
				t.Fatal(err)
			}
		}
		bubble.Pass(time.Minute)
		dead, err := wires.Dead.Call(t.Context(), n, "q", "")
		if err != nil || len(dead) != 2 {
			t.Fatalf("the dead jobs are %+v, %v", dead, err)
		}
		if err := dead[0].Fault.Err(); errors.Is(err, workflow.TimedOut) || failure.OutcomeOf(err) != failure.Unknown {
			t.Errorf("the job that has begun has %v, want an unknown outcome", err)
		}
		if err := dead[1].Fault.Err(); !errors.Is(err, workflow.TimedOut) {
			t.Errorf("the job that has only waited has %v, want TIMED_OUT", err)
		}
	})
}

func TestQueueRefusesALimitThatItCannotReach(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		calls, many := workflow.NewQueue[int, int]("Calls"), workflow.Limit{Running: 501}
		function := func(*workflow.Attempt, int) (int, error) { return 0, nil }
		for _, limits := range []workflow.Limits{{Total: many}, {Group: many}} {
			if err := n.TryDeploy(calls.Kind(limits, function)); err == nil || !strings.Contains(err.Error(), "501, limit 500") {
				t.Errorf("with the limits %+v, the start got %v", limits, err)
			}
		}
		n.Deploy(calls.Kind(workflow.Limits{Total: workflow.Limit{Running: 500}}, function))
		if _, err := calls.SetLimit.Call(t.Context(), n, "q", workflow.Override{Limit: &many}); !errors.Is(err, workflow.Invalid) {
			t.Errorf("SetLimit got %v", err)
		}
		n.Deploy(calls.Kind(workflow.Limits{Total: many}, nil))
	})
}
