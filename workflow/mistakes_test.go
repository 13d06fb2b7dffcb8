package workflow_test

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/workflow"
)

func TestOptionsWithoutAnEffect(t *testing.T) {
	t.Parallel()
	for _, job := range []textJob{{ID: "j"}, {IfTaken: workflow.Refuse}} {
		w := grainstest.New(t, chores.Kind(workflow.Limits{}, doChore), order.Kind(func(w *workflow.Run, _ int) (string, error) {
			return chores.Do(w, "main", job)
		}))
		do(t, w, order.Start, "o", 0)
		wantRun(t, w, workflow.Blocked, "cannot have an ID")
		do(t, w, order.Abort, "o", "")
	}
	wantRefusal(t, grainstest.New(t, chores.Kind(oneAttempt, doChore)), chores.Add, "main", textJob{IfTaken: workflow.Follow}, workflow.Invalid)
	err := grainstest.New(t).Deploy(chores.KindFor(oneAttempt, errand), errands(doChore))
	if err == nil || !strings.Contains(err.Error(), "cannot have Retries") {
		t.Errorf("a queue of runs with Retries has got %v", err)
	}
}

// A run that release 0.9.0 has stored may lack the member strict.
func TestAStoredRunKeepsItsRules(t *testing.T) {
	t.Parallel()
	wait := func(timeout time.Duration) code {
		return func(w *workflow.Run, _ int) (string, error) { return note.Wait(w, timeout) }
	}
	named := func(w *workflow.Run, _ int) (string, error) { return chores.Do(w, "main", textJob{ID: "j"}) }
	for name, c := range map[string]struct {
		old  bool
		then code
		want workflow.Phase
	}{
		"timeout of 0":     {false, wait(0), workflow.Failed},
		"old timeout of 0": {true, wait(0), workflow.Running},
		"forever":          {false, wait(workflow.Forever), workflow.Running},
		"ID of a job":      {false, named, workflow.Blocked},
		"old ID of a job":  {true, named, workflow.Succeeded},
	} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			kinds := []*grains.Kind{chores.Kind(workflow.Limits{}, doChore), newBank().orders(func(w *workflow.Run, in int) (string, error) {
				if w.Round() == 0 {
					return "", errors.Join(w.Sleep("restart", time.Minute), order.Again(0))
				}
				return c.then(w, in)
			})}
			if c.old {
				n.Store.OnCommit(omitStrict)
			}
			n.Deploy(kinds...)
			do(t, n, order.Start, "o", 0)
			n.Deploy(kinds...)
			n.Store.OnCommit(nil)
			n.Advance(2 * time.Minute)
			if s := status(t, n, order, "o"); s.Phase != c.want || errors.Is(s.Fault.Err(), workflow.TimedOut) != (c.want == workflow.Failed) {
				t.Errorf("%s: the run is %+v, want %s", name, s, c.want)
			}
		})
	}
}

// omitStrict stores the states of runs without their member strict.
func omitStrict(c faultstore.Commit) []storage.Verdict {
	member := []byte(`,"strict":true`)
	for _, b := range c.Batches {
		for i := range b.Records {
			b.Records[i].Value = bytes.ReplaceAll(b.Records[i].Value, member, bytes.Repeat([]byte(" "), len(member)))
		}
	}
	return c.Do()
}

func TestLaterReportsWorkThatMayNeverEnd(t *testing.T) {
	t.Parallel()
	poll := workflow.NewStep[string, string]("Poll").With(oneAttempt.Retries)
	for _, cause := range []string{"", "Afresh", "Interruptible"} {
		attempt := func(a *workflow.Attempt, _ string) (string, error) {
			if cause == "Afresh" {
				_, _ = add.Call(a, a, "closed", 1)
			}
			if a.Attempt() > 20 {
				return "done", nil
			}
			return "", grains.Later(time.Second)
		}
		w := grainstest.New(t, accounts, chores.Kind(oneAttempt, attempt), order.Kind(func(w *workflow.Run, _ int) (string, error) {
			results, err := workflow.All(w, poll.Go(w, ""), chores.Go(w, "main", textJob{}))
			return fmt.Sprint(results), err
		}, workflow.OnStep(poll, attempt)))
		do(t, w, setClosed, "closed", true)
		do(t, w, order.Start, "o", 0)
		w.Settle()
		if cause == "Interruptible" {
			do(t, w, order.Cancel, "o", "")
		}
		w.Advance(5 * time.Second)
		jobs := insist(t, func() ([]workflow.PendingJob, error) { return chores.Pending.Call(t.Context(), w, "main", "") })
		for _, report := range []string{fmt.Sprint(w.Stuck()), fmt.Sprint(jobs[0].Fault)} {
			if !strings.Contains(report, cause) || strings.Contains(report, "may never end") != (cause != "") {
				t.Errorf("got the report %s, want %q", report, cause)
			}
		}
		w.Advance(20 * time.Second) // a report changes neither the delay nor the number of attempts
		wantRun(t, w, workflow.Succeeded, "[done done]")
	}
}
