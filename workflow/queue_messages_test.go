package workflow_test

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

var (
	errand     = workflow.New[string, string]("Errand")
	errandEnds = workflow.NewSignal[string]("Errand", "Ends")
	errandStep = workflow.NewStep[string, string]("Step")
	manager    = workflow.New[string, string]("Manager")
)

// errands returns a workflow that makes one step, and then returns the value of a signal.
func errands(step func(*workflow.Attempt, string) (string, error)) *grains.Kind {
	return errand.Kind(func(w *workflow.Run, request string) (string, error) {
		if _, err := errandStep.Do(w, request); err != nil {
			return "", err
		}
		return errandEnds.Wait(w, workflow.Forever)
	}, workflow.OnSignal(errandEnds), workflow.OnStep(errandStep, step))
}

// managers returns a workflow that returns the result of one job.
func managers() *grains.Kind {
	return manager.Kind(func(w *workflow.Run, request string) (string, error) {
		return chores.Do(w, "main", textJob{Request: request})
	}, workflow.Keep(365*24*time.Hour))
}

// queueTell is queueDo for another key.
func queueTell[Q, A any](r *queueRig, m grains.WriteMethod[Q, A], key string, in Q) {
	r.t.Helper()
	if _, err := m.Call(r.t.Context(), r, key, in); err != nil {
		r.t.Fatal(err)
	}
	r.Settle()
}

func (r *queueRig) runIs(f workflow.Workflow[string, string], key string, phase workflow.Phase, result string) {
	r.t.Helper()
	s, err := f.Status.Call(r.t.Context(), r, key, struct{}{})
	if err != nil || s.Phase != phase || s.Result != result {
		r.t.Fatalf("the run %s is %+v, %v; want %q with %q", key, s, err, phase, result)
	}
}

func TestQueueKeepsARefusedDone(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, chores.Kind(workflow.Limits{}, doChore))
	r.deaf.Store(new(error(unwanted)))
	queueTell(r, assign, "main", textJob{Request: "it", ID: "j"})
	r.Advance(time.Hour)
	dead := queueRead(r, chores.Dead, "")
	if len(dead) != 1 || !errors.Is(dead[0].Fault.Err(), unwanted) || !strings.Contains(string(dead[0].Done), "did it") {
		t.Fatalf("the dead jobs are %+v", dead)
	}
	r.deaf.Store(nil)
	queueDo(r, assign, textJob{Request: "more", ID: "j"})
	queueDo(r, chores.Retry, dead[0].ID)
	if got := r.boss().Heard; !slices.Equal(got, []textDone{{ID: "j", Reply: "did more"}, {ID: "j", Reply: "did it"}}) {
		t.Errorf("the boss has heard %+v", got)
	}
	r.counts(0, 0, 0)
}

// Once 1 MiB waits at a failing grain, the workers have to wait with their results.
func TestFailingRecipientSlowsTheWorkers(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, forWorkers(workflow.Limits{}))
	const jobs = 7
	for range jobs {
		if _, err := assign.Call(grains.WithUser(t.Context(), "ann"), r, "main", textJob{}); err != nil {
			t.Fatal(err)
		}
	}
	r.Settle()
	r.deaf.Store(&io.ErrUnexpectedEOF)
	var refused []textOutcome
	for _, l := range r.take(make([]string, jobs)...) {
		outcome := textOutcome{Token: l.Token, Reply: strings.Repeat("x", 220<<10)}
		if _, err := chores.Finish.Call(t.Context(), r, "main", outcome); errors.Is(err, failure.Overloaded) {
			refused = append(refused, outcome)
		}
		r.Settle()
	}
	if len(refused) != 2 {
		t.Errorf("%d results were refused, want 2", len(refused))
	}
	r.deaf.Store(nil)
	r.Advance(2 * time.Second)
	for _, outcome := range refused {
		queueDo(r, chores.Finish, outcome)
	}
	r.Advance(time.Minute)
	if got := r.boss().Users; !slices.Equal(got, slices.Repeat([]string{"ann"}, jobs)) {
		t.Errorf("the boss has heard from %q", got)
	}
	r.counts(0, 0, 0)
}

func TestQueueLimitsRuns(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, chores.KindFor(workflow.Limits{Total: workflow.Limit{Running: 1}}, errand), errands(doChore))
	queueTell(r, errand.Start, "taken", "by somebody else")
	for _, id := range []string{"first", "taken", "erased", "interrupted"} {
		queueDo(r, assign, textJob{ID: id})
	}
	r.counts(3, 1, 0)
	r.runIs(errand, "erased", workflow.Queued, "")
	queueTell(r, errandEnds.WriteMethod, "first", "well")
	queueTell(r, errand.Erase, "erased", struct{}{})
	queueDo(r, chores.Interrupt, "interrupted")
	r.runIs(errand, "interrupted", workflow.Stopped, "")
	r.counts(0, 0, 0)
	var got []string
	for _, done := range r.boss().Heard {
		if done.Fault != nil {
			done.Reply = done.Fault.Refusal + done.Fault.Reason
		}
		got = append(got, done.ID+" "+done.Reply)
	}
	if want := []string{"first well", "taken RUN_EXISTS", "erased RUN_CANCELED", "interrupted CANCELED"}; !slices.Equal(got, want) {
		t.Errorf("the boss has heard %q, want %q", got, want)
	}
}

// writeAndRefuse returns an attempt that writes, and then refuses unless it has been mended.
func writeAndRefuse(mended *atomic.Bool) func(*workflow.Attempt, string) (string, error) {
	return func(a *workflow.Attempt, _ string) (string, error) {
		if _, err := tally.Call(a, a, "main", 1); err != nil || mended.Load() {
			return "mended", err
		}
		return "", unwanted
	}
}

func TestQueueRetriesADeadRun(t *testing.T) {
	t.Parallel()
	var mended atomic.Bool
	r := newQueueRig(t, chores.KindFor(workflow.Limits{}, errand), errands(writeAndRefuse(&mended)))
	r.add("a1")
	r.counts(0, 0, 1)
	r.Advance(30 * 24 * time.Hour) // longer than the run would be kept
	mended.Store(true)
	queueDo(r, chores.Retry, "a1")
	r.counts(0, 1, 0)
	queueTell(r, errandEnds.WriteMethod, "a1", "well")
	r.counts(0, 0, 0)
	if total := r.boss().Total; total != 1 {
		t.Errorf("the run has written %d times", total)
	}
}

func TestQueueRemembersTheJobOfAFailedRun(t *testing.T) {
	t.Parallel()
	var mended atomic.Bool
	r := newQueueRig(t, chores.Kind(workflow.Limits{}, writeAndRefuse(&mended)), managers())
	queueTell(r, manager.Start, "retried", "")
	queueTell(r, manager.Start, "left", "")
	r.runIs(manager, "retried", workflow.Failed, "")
	r.Advance(2 * time.Minute)
	if all := r.listed(); len(all) != 0 {
		t.Errorf("the queue still exists: %v", all)
	}
	r.Advance(100 * 24 * time.Hour)
	mended.Store(true)
	queueTell(r, manager.Retry, "retried", struct{}{})
	r.runIs(manager, "retried", workflow.Succeeded, "mended")
	if total := r.boss().Total; total != 2 {
		t.Errorf("two jobs have written %d times", total)
	}
}

func TestQueueWithdrawsJobs(t *testing.T) {
	t.Parallel()
	one := workflow.Limits{Total: workflow.Limit{Running: 1}}
	r := newQueueRig(t, forWorkers(one), managers(), errands(doChore))
	for n := range 2 {
		queueTell(r, manager.Start, fmt.Sprint(n), fmt.Sprint("job ", n))
	}
	begun := r.take("job 0")
	for n := range 2 {
		queueTell(r, manager.Cancel, fmt.Sprint(n), "no longer needed")
	}
	r.runIs(manager, "1", workflow.Stopped, "")
	r.runIs(manager, "0", workflow.Running, "")
	r.finish(begun...)
	r.runIs(manager, "0", workflow.Succeeded, "did job 0")

	r.deploy(chores.KindFor(one, errand))
	queueTell(r, manager.Start, "2", "a run")
	r.counts(0, 1, 0)
	queueTell(r, manager.Cancel, "2", "no longer needed")
	r.runIs(manager, "2", workflow.Stopped, "")
	r.counts(0, 0, 0)
}
