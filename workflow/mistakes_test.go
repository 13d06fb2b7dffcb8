package workflow_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/workflow"
)

func TestOptionsWithoutAnEffect(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		open func(testing.TB, ...*grains.Kind) *grainstest.World
		job  textJob
		want workflow.Phase
	}{
		{grainstest.Strict, textJob{ID: "j"}, workflow.Blocked},
		{grainstest.New, textJob{ID: "j"}, workflow.Succeeded},
		{grainstest.Strict, textJob{IfTaken: workflow.Refuse}, workflow.Blocked},
		{grainstest.New, textJob{IfTaken: workflow.Refuse}, workflow.Succeeded},
	} {
		w := c.open(t, chores.Kind(workflow.Limits{}, doChore), order.Kind(func(w *workflow.Run, _ int) (string, error) {
			return chores.Do(w, "main", c.job)
		}))
		do(t, w, order.Start, "o", 0)
		wantRun(t, w, c.want, "")
		do(t, w, order.Abort, "o", "")
	}
	w := grainstest.Strict(t, chores.KindFor(oneAttempt, errand), errands(doChore))
	wantRefusal(t, w, chores.Add, "main", textJob{}, failure.HandlerFailed)
	plain, nameless := chores.Kind(oneAttempt, doChore), textJob{IfTaken: workflow.Follow}
	wantRefusal(t, grainstest.Strict(t, plain), chores.Add, "main", nameless, workflow.Invalid)
	do(t, grainstest.New(t, plain), chores.Add, "main", nameless)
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
