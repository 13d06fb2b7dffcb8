package workflow_test

import (
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/workflow"
)

// This file tests that a job is not taken for lost while one of its messages is delayed.

// finishChore takes the next job as a worker, and ends it with a reply.
func (n *realNode) finishChore(reply string) {
	n.t.Helper()
	lease := do(n.t, n, chores.Take, "main", workflow.Take{Wait: time.Second})[0]
	do(n.t, n, chores.Finish, "main", textOutcome{Token: lease.Token, Reply: reply})
}

// briefErrands returns a workflow whose runs return their requests, and are then deleted at once.
func briefErrands() *grains.Kind {
	return errand.Kind(func(_ *workflow.Run, request string) (string, error) { return request, nil }, workflow.Keep(time.Second))
}

// wrongErrands returns a workflow that cannot read the requests for errands.
func wrongErrands() *grains.Kind {
	return workflow.New[int, string]("Errand").Kind(func(*workflow.Run, int) (string, error) { return "", nil })
}

func TestDelayedResultDoesNotBlockItsRun(t *testing.T) {
	t.Parallel()
	for request, result := range []string{"of a parent", "of a run's job"} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			n.Deploy(delegating(), briefErrands(), chores.KindFor(workflow.Limits{}, errand))
			n.blockFor(0, "Order", "workflow_done", func() {
				do(t, n, order.Start, "o", request)
				n.Advance(2 * time.Minute)
				wantRun(t, n, workflow.Running, "")
			})
			n.Advance(time.Minute)
			wantRun(t, n, workflow.Succeeded, result)
		})
	}
}

func TestDelayedResultDoesNotFailItsJob(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(briefErrands(), chores.KindFor(workflow.Limits{}, errand))
		n.blockFor(2*time.Minute, "Chores", "workflow_done", func() { do(t, n, chores.Add, "main", textJob{}) })
		n.Advance(time.Minute)
		n.wantJobs(workflow.Stats{})
	})
}

func TestCanceledRunUndoesAJobWhoseResultIsDelayed(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(accounts, forWorkers(workflow.Limits{}), order.Kind(func(w *workflow.Run, _ int) (string, error) {
			if _, err := chores.Do(w, "main", textJob{}); err != nil {
				return "", err
			}
			w.Undo("refund", func(w *workflow.Run) error {
				_, err := workflow.Call(w, add, "a", 1)
				return err
			})
			return "", w.Sleep("until the cancellation", time.Hour)
		}))
		do(t, n, order.Start, "o", 0)
		n.blockFor(time.Second, "Order", "workflow_done", func() {
			n.finishChore("charged")
			do(t, n, order.Cancel, "o", "")
		})
		n.Advance(time.Minute)
		wantRun(t, n, workflow.Stopped, "")
		if got := cents(t, n, "a"); got != 1 {
			t.Errorf("the job was refunded %d times, want once", got)
		}
	})
}

func TestUnreadableJobIsNotLost(t *testing.T) {
	t.Parallel()
	ofRuns := func() *grains.Kind { return chores.KindFor(workflow.Limits{}, errand) }
	for name, c := range map[string]struct {
		request int
		kinds   []*grains.Kind
	}{
		"child":        {0, []*grains.Kind{wrongErrands()}},
		"job":          {1, []*grains.Kind{workflow.NewQueue[int, string]("Chores").Kind(workflow.Limits{}, nil)}},
		"run of a job": {1, []*grains.Kind{wrongErrands(), ofRuns()}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
				n.Env.Mail.FirstRetry = 10 * time.Millisecond
				n.Deploy(append(c.kinds, delegating())...)
				do(t, n, order.Start, "o", c.request)
				n.Advance(2 * time.Minute)
				wantRun(t, n, workflow.Running, "")
				n.Deploy(delegating(), briefErrands(), ofRuns())
				n.Advance(5 * time.Minute)
				wantRun(t, n, workflow.Succeeded, "of a")
			})
		})
	}
}

func TestQueuedRunKeepsItsSignalsWhileItsJobIsDelayed(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(errands(doChore), chores.KindFor(workflow.Limits{}, errand))
		do(t, n, chores.Add, "main", textJob{ID: "j", At: time.Now().Add(time.Hour)})
		n.Settle()
		do(t, n, errandEnds.WriteMethod, "j", "well")
		n.blockFor(time.Second, "Errand", "workflow_begin", func() {
			do(t, n, chores.Add, "main", textJob{ID: "j", IfTaken: workflow.Replace})
			n.Settle()
			do(t, n, errand.Retry, "j", none{})
		})
		n.Advance(time.Minute)
		if s := status(t, n, errand, "j"); s.Result != "well" {
			t.Errorf("the run is %+v", s)
		}
	})
}

func TestErasureWaitsForAnUnreadableJob(t *testing.T) {
	t.Parallel()
	for request, wrong := range []*grains.Kind{wrongErrands(), workflow.NewQueue[int, string]("Chores").Kind(workflow.Limits{}, nil)} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			n.Env.Mail.FirstRetry = 10 * time.Millisecond
			n.Deploy(delegating(), wrong)
			do(t, n, order.Start, "o", request)
			n.Advance(30 * time.Second)
			do(t, n, order.Erase, "o", none{})
			n.Settle()
			n.Deploy(delegating(), errands(doChore), forWorkers(workflow.Limits{}))
			n.Advance(10 * time.Minute)
			n.wantJobs(workflow.Stats{})
			if s := status(t, n, errand, "child"); s.Phase != "" {
				t.Errorf("the child is %+v", s)
			}
		})
	}
}

func TestCanceledRunAddsNoStuckMessages(t *testing.T) {
	t.Parallel()
	for request, performer := range []struct {
		wrong     *grains.Kind
		kind, key string
		most      int
	}{
		{wrongErrands(), "Errand", "child", 1},
		{workflow.NewQueue[int, string]("Chores").Kind(workflow.Limits{}, nil), "Chores", "main", 0},
	} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			n.Env.Mail.FirstRetry = 10 * time.Millisecond
			n.Deploy(delegating(), performer.wrong)
			do(t, n, order.Start, "o", request)
			do(t, n, order.Cancel, "o", "")
			n.Advance(10 * time.Minute)
			q := &quernv1.GrainCommand{Kind: performer.kind, Key: performer.key, Method: invoke.GrainMessages, Encoding: quernv1.Encoding_ENCODING_JSON}
			var reply quernv1.GrainReply
			n.must(n.Invoke(t.Context(), &handles.Operation{Method: invoke.GrainWrite, Key: performer.key, Request: q, Reply: &reply}))
			if count := strings.Count(string(reply.GetReply()), "fix or drop that one first"); count > performer.most {
				t.Errorf("%d withdrawals wait at %s", count, performer.kind)
			}

			n.Deploy(delegating(), errands(doChore), forWorkers(workflow.Limits{}))
			n.Advance(30 * time.Minute)
			wantRun(t, n, workflow.Stopped, "")
			n.wantJobs(workflow.Stats{})
		})
	}
}
