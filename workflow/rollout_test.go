package workflow_test

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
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
		n.deploy(old, errands(doChore))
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
	inBubble(t, func(t *testing.T, n *realNode) {
		n.acceptTypes = true
		upgrade := func() {
			wait := func(w *workflow.Run, _ string) (string, error) { return errandEnds.Wait(w, 30*time.Second) }
			n.deploy(chores.KindFor(workflow.Limits{}, errand), errand.Kind(wait, workflow.OnSignal(errandEnds)))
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
			n.deploy(old)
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
