package workflow_test

import (
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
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

// Without Strict, the checks overtake a job that has failed ten times.
func TestUnreadableJobIsNotLost(t *testing.T) {
	t.Parallel()
	ofRuns := func() *grains.Kind { return chores.KindFor(workflow.Limits{}, errand) }
	wrongErrands := func() *grains.Kind {
		return workflow.New[int, string]("Errand").Kind(func(*workflow.Run, int) (string, error) { return "", nil })
	}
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

func TestResultThatFindsAFullInboxIsNotLost(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		clog := grains.New("Peer", grains.OnWrite(peerSend, func(_ *int, t *grains.Turn, unreadable int) (none, error) {
			grains.Write[int, none]("Order", "workflow_done").Send(t, "o", unreadable)
			return none{}, nil
		}))
		kinds := []*grains.Kind{clog, delegating(), forWorkers(workflow.Limits{})}
		n.Env.Mail.Backlog = 1
		n.Config.Strict = true // keeps the full inbox in memory
		n.Deploy(kinds...)
		do(t, n, order.Start, "o", 1)

		// The queue answers the first check before the result has come back, and the second one afterwards.
		n.blockFor(time.Minute, "Chores", "workflow_inquire", func() {
			n.Advance(time.Minute)
			do(t, n, peerSend, "p", 1)
			n.Settle()
			n.must(n.PauseGrains(t.Context()))
		})
		n.finishChore("well")
		n.must(n.ResumeGrains(t.Context()))
		for _, d := range []time.Duration{0, 5 * time.Minute} {
			n.Advance(d)
			wantRun(t, n, workflow.Running, "")
		}

		n.Env.Mail.Backlog = 0
		n.Deploy(kinds...)
		n.Settle()
		wantRun(t, n, workflow.Succeeded, "well")
	})
}
