package workflow_test

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/workflow"
)

// The kinds in this file stand in for a node of 0.5.0, which owns either a queue or its run.

type oldJob struct{ ID, Tag string }

func TestRetryOfAJobWhoseRunIsOnAnOldNode(t *testing.T) {
	t.Parallel()
	report := func(_ *int, t *grains.Turn, j oldJob) (none, error) {
		done := textDone{ID: j.ID, Tag: j.Tag, Fault: &workflow.Fault{Refusal: "NO"}}
		grains.Write[textDone, none]("Chores", "workflow_done").Send(t, "main", done)
		return none{}, nil
	}
	r := newQueueRig(t, chores.KindFor(workflow.Limits{}, errand), grains.New("Errand",
		grains.OnWrite(grains.Write[oldJob, none]("Errand", "workflow_begin"), report),
		grains.OnWrite(grains.Write[oldJob, none]("Errand", "workflow_inquire"), report)))
	r.add("j")
	queueDo(r, chores.Pause, true)
	queueDo(r, chores.Retry, "j")
	r.counts(1, 0, 0)
}

func TestEraseOfARunWhoseQueueIsOnAnOldNode(t *testing.T) {
	t.Parallel()
	old := grains.New("Chores",
		grains.OnWrite(grains.Write[oldJob, none]("Chores", "workflow_done"), func(*none, *grains.Turn, oldJob) (none, error) { return none{}, nil }),
		grains.OnWrite(grains.Write[oldJob, none]("Chores", "workflow_inquire"), func(_ *none, t *grains.Turn, in oldJob) (none, error) {
			if j, _ := oldWaiting.Get(t, "j"); j.Key != in.ID {
				return none{}, workflow.NotFound
			}
			return none{}, nil
		})).Keeps(oldWaiting)
	withQueuedRun(t, func(t *testing.T, n *realNode, upgrade func()) {
		t.Helper()
		n.Deploy(old, errands(doChore))
		do(t, n, errand.Erase, "j", none{})
		n.Settle()
		upgrade()
		n.Advance(2 * time.Minute)
		do(t, n, chores.Pause, "main", false)
		if s := status(t, n, errand, "j"); s.Phase != "" {
			t.Errorf("the erased run is %s", s.Phase)
		}
	})
}

var oldWaiting = grains.NewTable[string, struct{ Key string }]("Chores", "waiting")

// withQueuedRun runs a test on a node whose run "j" waits in a paused queue.
func withQueuedRun(t *testing.T, test func(t *testing.T, n *realNode, upgrade func())) {
	t.Helper()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Config.AcceptTypes = true
		upgrade := func() {
			wait := func(w *workflow.Run, _ string) (string, error) { return errandEnds.Wait(w, 30*time.Second) }
			n.Deploy(chores.KindFor(workflow.Limits{}, errand), errand.Kind(wait, workflow.OnSignal(errandEnds)))
		}
		upgrade()
		do(t, n, chores.Pause, "main", true)
		do(t, n, chores.Add, "main", textJob{ID: "j"})
		n.Settle()
		test(t, n, upgrade)
	})
}

// Version 0.5.0 begins a queued run without seeing its signals, and preserves the field that marks it as queued.
func TestQueuedRunThatAnOldNodeHasBegun(t *testing.T) {
	t.Parallel()
	type run struct {
		Parent json.RawMessage `json:"parent,omitempty"`
		Queued json.RawMessage `json:"queued,omitempty"`
	}
	type key struct {
		Name   string
		Number int
	}
	signals, edit := grains.NewTable[key, string]("Errand", "signals"), grains.Write[none, none]("Errand", "Edit")
	old := grains.New("Errand", grains.OnWrite(edit, func(r *run, t *grains.Turn, _ none) (none, error) {
		r.Queued = r.Parent
		signals.Put(t, key{"Ends", -1000}, "first")
		return none{}, nil
	})).Keeps(signals)
	for _, event := range []string{"timeout", "signal", "retry"} {
		withQueuedRun(t, func(t *testing.T, n *realNode, upgrade func()) {
			t.Helper()
			do(t, n, chores.Pause, "main", false)
			n.Settle()
			n.Deploy(old)
			do(t, n, edit, "j", none{})
			upgrade()
			phase, result := workflow.Succeeded, "first"
			switch event {
			case "timeout":
				n.Advance(30 * time.Second)
			case "signal":
				do(t, n, errandEnds.WriteMethod, "j", "second")
			case "retry":
				do(t, n, chores.Interrupt, "main", "j")
				do(t, n, chores.Retry, "main", "j")
				phase, result = workflow.Stopped, ""
			}
			if s := status(t, n, errand, "j"); s.Phase != phase || s.Result != result {
				t.Errorf("after the %s, the run is %+v, want %s with %q", event, s, phase, result)
			}
		})
	}
}

func TestLaterNeedsAFault(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, forWorkers(workflow.Limits{}))
	r.add("j")
	token := r.take("j")[0].Token
	for _, f := range []*workflow.Fault{nil, {Refusal: "NO"}} {
		queueRefuses(r, chores.Finish, textOutcome{Token: token, Fault: f, Later: time.Hour}, workflow.Invalid, "needs a Fault")
	}
	queueDo(r, chores.Finish, textOutcome{Token: token, Fault: &workflow.Fault{Message: "busy"}, Later: time.Hour})
	if f := queueRead(r, chores.Pending, "")[0].Fault; f == nil || f.Message != "busy" {
		t.Errorf("the job has the fault %+v", f)
	}
}

func oldFeatures() cluster.Features {
	return cluster.NewFeatures(slices.DeleteFunc(actors.Features(), func(name string) bool { return name == "job-options" })...)
}

func TestOldNodeDoesNotIgnoreTheOptionsOfAJob(t *testing.T) {
	t.Parallel()
	type job struct{ Request string }
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		ctx, jobs := t.Context(), []textJob{{IfTaken: workflow.Follow}, {Deadline: time.Now()}, {Interruptible: true}, {}}
		send := grains.Write[int, none]("Desk", "Send")
		n.Env.Features = oldFeatures()
		n.Deploy(
			grains.New("Chores", grains.OnWrite(grains.Write[job, string]("Chores", "Add"), func(*account, *grains.Turn, job) (string, error) { return "", nil })),
			grains.New("Desk", grains.OnWrite(send, func(_ *account, t *grains.Turn, i int) (none, error) {
				chores.Add.Send(t, "main", jobs[i])
				return none{}, nil
			})))
		for i, j := range jobs {
			check := func(way string, err, want error) {
				if j == (textJob{}) {
					want = nil
				}
				if !errors.Is(err, want) {
					t.Errorf("%s with %+v: got %v, want %v", way, j, err, want)
				}
			}
			_, err := chores.Add.Call(ctx, n, "main", j)
			check("a call", err, failure.InvalidField)
			encoded, _ := chores.Add.Encode("main", j)
			_, err = encoded.Call(ctx, n)
			check("an encoded call", err, failure.InvalidField)
			txn := handles.NewTxn(n, "main")
			chores.Add.In(txn, "main", j)
			check("a transaction", txn.Commit(ctx), failure.InvalidField)
			_, err = send.Call(ctx, n, "d", i)
			check("a message", err, failure.StateTooNew)
		}
	})
}

func TestTenantOfTheRunOfAJob(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		parent   string
		features cluster.Features
		inTenant bool
	}{{"main/m", "", true}, {"other/m", "", false}, {"main/m", oldFeatures(), false}} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			refuse := func(*workflow.Attempt, string) (string, error) { return "", rejected }
			n.Env.Features = c.features
			n.Deploy(managers(), chores.KindFor(workflow.Limits{}, errand), errands(refuse))
			do(t, n, manager.Start, c.parent, "x")
			n.Settle()
			key := history(t, n, manager, c.parent)[0].Job
			if strings.HasPrefix(key, "main/") != c.inTenant {
				t.Errorf("%+v: the run has the key %s", c, key)
			}
			want := func(phase workflow.Phase) {
				t.Helper()
				parent, run := status(t, n, manager, c.parent), status(t, n, errand, key)
				if parent.Phase != phase || run.Phase != phase {
					t.Errorf("%+v: the parent is %q and the run is %q, want %q", c, parent.Phase, run.Phase, phase)
				}
			}
			want(workflow.Failed)
			n.Env.Features = "" // a retry keeps the key
			n.Deploy(managers(), chores.KindFor(workflow.Limits{}, errand), errands(doChore))
			do(t, n, manager.Retry, c.parent, none{})
			want(workflow.Running)
			do(t, n, manager.Cancel, c.parent, "")
			want(workflow.Stopped)
			do(t, n, manager.Erase, c.parent, none{})
			want("")
		})
	}
}
