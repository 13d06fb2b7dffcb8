package workflow_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/workflow"
)

func TestRunKeepsItsMeaningOfATimeoutOfZero(t *testing.T) {
	t.Parallel()
	rollout := cluster.NewFeatures(slices.DeleteFunc(actors.Features(), func(name string) bool { return name == "strict-runs" })...)
	for name, c := range map[string]struct {
		before, after bool             // the setting Strict
		features      cluster.Features // at the start of the run
		timeout       time.Duration
		want          workflow.Phase
	}{
		"strict":             {before: true, after: true, want: workflow.Failed},
		"turned off":         {before: true, want: workflow.Failed},
		"turned on":          {after: true, want: workflow.Running},
		"begun in a rollout": {before: true, after: true, features: rollout, want: workflow.Running},
		"forever":            {before: true, after: true, timeout: workflow.Forever, want: workflow.Running},
	} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			kind := newBank().orders(func(w *workflow.Run, _ int) (string, error) {
				if w.Round() == 0 {
					return "", errors.Join(w.Sleep("restart", time.Minute), order.Again(0))
				}
				return note.Wait(w, c.timeout)
			})
			n.Config.Strict, n.Env.Features = c.before, c.features
			n.Deploy(kind)
			do(t, n, order.Start, "o", 0)
			n.Config.Strict, n.Env.Features = c.after, ""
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
