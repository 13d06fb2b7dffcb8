package workflow_test

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/workflow"
)

func TestRunKeepsItsMeaningOfATimeoutOfZero(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		before, after bool // the setting Strict
		timeout       time.Duration
		want          workflow.Phase
	}{
		"strict":     {before: true, after: true, want: workflow.Failed},
		"turned off": {before: true, want: workflow.Failed},
		"turned on":  {after: true, want: workflow.Running},
		"forever":    {before: true, after: true, timeout: workflow.Forever, want: workflow.Running},
	} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			kind := newBank().orders(func(w *workflow.Run, _ int) (string, error) {
				if w.Round() == 0 {
					return "", errors.Join(w.Sleep("restart", time.Minute), order.Again(0))
				}
				return note.Wait(w, c.timeout)
			})
			n.Config.Strict = c.before
			n.Deploy(kind)
			do(t, n, order.Start, "o", 0)
			n.Config.Strict = c.after
			n.Deploy(kind)
			n.Advance(2 * time.Minute)
			if s := status(t, n, order, "o"); s.Phase != c.want || errors.Is(s.Fault.Err(), workflow.TimedOut) != c.want.Final() {
				t.Errorf("%s: the run is %+v, want %s", name, s, c.want)
			}
		})
	}
}

func TestIgnoredRetriesStopOnlyTheJobsOfStrictRuns(t *testing.T) {
	t.Parallel()
	for strict, want := range map[bool]workflow.Phase{false: workflow.Succeeded, true: workflow.Running} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			queue := chores.KindFor(oneAttempt, errand)
			performer := errand.Kind(func(*workflow.Run, string) (string, error) { return "", nil })
			sender := order.Kind(func(w *workflow.Run, _ int) (string, error) {
				if err := w.Sleep("restart", time.Minute); err != nil {
					return "", err
				}
				return chores.Do(w, "main", textJob{})
			})
			n.Config.Strict = strict
			n.Deploy(queue, performer, sender)
			do(t, n, order.Start, "o", 0)
			n.Config.Strict = true
			n.Deploy(queue, performer, sender)
			n.Advance(2 * time.Minute)
			wantRun(t, n, want, "")
		})
	}
}

func TestATimeoutOfZeroHasNoLimitInAWorld(t *testing.T) {
	t.Parallel()
	w := grainstest.Strict(t, newBank().orders(func(w *workflow.Run, _ int) (string, error) { return note.Wait(w, 0) }))
	do(t, w, order.Start, "o", 0)
	w.Advance(time.Hour)
	if s := status(t, w, order, "o"); s.Phase != workflow.Running {
		t.Errorf("the run is %+v, but a test that was written for 0.6.0 expects it to wait", s)
	}
}

// transcript collects the errors and the log of a world.
type transcript struct {
	testing.TB

	mu   sync.Mutex
	text strings.Builder
}

func (r *transcript) Errorf(format string, args ...any) { fmt.Fprintf(r, format, args...) }
func (r *transcript) Output() io.Writer                 { return r }

func (r *transcript) Write(text []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.text.Write(text)
}

func TestAWorldAppliesOrLogsATimeoutOfZero(t *testing.T) {
	t.Parallel()
	for want, open := range map[workflow.Phase]func(testing.TB, ...*grains.Kind) *grainstest.World{
		workflow.Failed: grainstest.Production, workflow.Running: grainstest.Strict,
	} {
		r := new(transcript)
		t.Run(string(want), func(t *testing.T) {
			r.TB = t
			w := open(r, newBank().orders(func(w *workflow.Run, _ int) (string, error) { return note.Wait(w, 0) }))
			w.SetTime(w.Now().Add(-time.Hour)) // opens another node
			do(t, w, order.Start, "o", 0)
			w.Settle()
			if s := status(t, w, order, "o"); s.Phase != want {
				t.Errorf("the run is %+v", s)
			}
		})
		if got := r.text.String(); strings.Contains(got, "workflow.Forever") != (want == workflow.Running) {
			t.Errorf("%s: the log is %q", want, got)
		}
	}
}

func TestAWorldComparesTheAttemptsOfStepsAndJobs(t *testing.T) {
	t.Parallel()
	claim := func(a *workflow.Attempt, key string) (int64, error) {
		counter := handles.NewCounter(a, key)
		if key == "late" { // the job's deadline passes, so the queue skips the second attempt
			time.Sleep(time.Second)
		} else if n, err := counter.Get(a); n > 0 || err != nil {
			return n, err
		}
		return counter.Add(a, 1)
	}
	flow, step := workflow.New[int, int64]("Claim"), workflow.NewStep[string, int64]("Take")
	queue := workflow.NewQueue[string, int64]("Claims")
	r := new(transcript)
	open := func(t *testing.T) *grainstest.World {
		t.Helper()
		r.TB = t
		return grainstest.Production(r, queue.Kind(workflow.Limits{}, claim),
			flow.Kind(func(w *workflow.Run, _ int) (int64, error) { return step.Do(w, "step") }, workflow.OnStep(step, claim)))
	}
	bubble.Run(t, open, func(t *testing.T, w *grainstest.World) {
		do(t, w, flow.Start, "c", 0)
		do(t, w, queue.Add, "main", workflow.Job[string]{Request: "job"})
		do(t, w, queue.Add, "main", workflow.Job[string]{Request: "late", Deadline: w.Now().Add(time.Second / 2)})
		bubble.Pass(time.Minute)
	})
	for key, want := range map[string]bool{"step": true, "job": true, "late": false} {
		if got := r.text.String(); strings.Contains(got, "wrote to counter/"+key) != want {
			t.Errorf("%s: the world has reported %q", key, got)
		}
	}
}
