package workflow_test

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/workflow"
)

var oneAttempt = workflow.Limits{Retries: workflow.Retries{Attempts: 1, Timeout: 5 * time.Second}}

func (n *realNode) blockFor(d time.Duration, kind, method string, meanwhile func()) {
	n.t.Helper()
	_, blocking := n.Block(n.t.Context(), &quernv1.MaintenanceServiceBlockRequest{Kind: kind, Method: method})
	meanwhile()
	n.Advance(d)
	_, err := n.Unblock(n.t.Context(), &quernv1.MaintenanceServiceUnblockRequest{Kind: kind, Method: method})
	if err := errors.Join(blocking, err); err != nil {
		n.t.Fatal(err)
	}
}

func (n *realNode) readOnlyFor(d time.Duration) {
	n.t.Helper()
	on := n.SetReadOnly(n.t.Context(), true)
	n.Advance(d)
	if err := errors.Join(on, n.SetReadOnly(n.t.Context(), false)); err != nil {
		n.t.Fatal(err)
	}
}

// stepOrJob returns a queue and a workflow, which give the function one attempt as a job and as a step.
func stepOrJob(attempt func(*workflow.Attempt, string) (string, error)) (queue, flow *grains.Kind) {
	step := errandStep.With(oneAttempt.Retries)
	return chores.Kind(oneAttempt, attempt), errand.Kind(step.Do, workflow.OnStep(step, attempt))
}

func TestOperatorUsesUpNoAttempt(t *testing.T) {
	t.Parallel()
	for name, hinder := range map[string]func(*realNode){
		"read-only": func(n *realNode) { n.readOnlyFor(10 * time.Second) },
		"block":     func(n *realNode) { n.blockFor(10*time.Second, "Boss", "Tally", func() {}) },
	} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			var served atomic.Int64
			queue, flow := stepOrJob(func(a *workflow.Attempt, _ string) (string, error) {
				time.Sleep(3 * time.Second)
				if _, err := tally.Call(a, a, "main", 1); err == nil {
					served.Add(1)
				}
				return "", io.ErrUnexpectedEOF // counts only once the call has been served
			})
			n.Deploy(queue, flow, grains.New("Boss", grains.OnWrite(tally, func(*boss, *grains.Turn, int) (struct{}, error) {
				return struct{}{}, nil
			})))
			do(t, n, chores.Add, "main", textJob{})
			do(t, n, errand.Start, "e", "")
			hinder(n)
			n.Advance(40 * time.Second)
			if served.Load() != 2 {
				t.Errorf("%s: %d attempts were served, want one of the job and one of the step", name, served.Load())
			}
		})
	}
}

func TestLeaseThatNobodyCouldExtendUsesUpNoAttempt(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(forWorkers(oneAttempt))
		do(t, n, chores.Add, "main", textJob{})
		do(t, n, chores.Take, "main", workflow.Take{})
		n.readOnlyFor(10 * time.Second)
		for _, want := range []int{1, 0} {
			if leases := do(t, n, chores.Take, "main", workflow.Take{Wait: 10 * time.Second}); len(leases) != want {
				t.Errorf("the leases are %+v, want %d", leases, want)
			}
		}
	})
}

func TestLaterUsesUpNoAttempt(t *testing.T) {
	t.Parallel()
	queue, flow := stepOrJob(func(a *workflow.Attempt, _ string) (string, error) {
		if a.Attempt() < 5 {
			return "", fmt.Errorf("not ready: %w", grains.Later(time.Hour))
		}
		return "ready", nil
	})
	r := newQueueRig(t, queue, flow)
	r.add("a1")
	queueTell(r, errand.Start, "e", "")
	r.Advance(4*time.Hour - time.Second)
	r.counts(1, 0, 0)
	r.runIs(errand, "e", workflow.Running, "")
	if len(r.Stuck()) != 0 || len(r.listed()) != 1 {
		t.Errorf("the waits are reported: %v, %v", r.Stuck(), r.listed())
	}
	r.Advance(time.Second)
	r.counts(0, 0, 0)
	r.runIs(errand, "e", workflow.Succeeded, "ready")
}

func TestRatesHoldForTasksThatWereHeldBack(t *testing.T) {
	t.Parallel()
	rate := workflow.Limit{Starts: 2, Per: time.Second}
	for _, limits := range []workflow.Limits{{Total: rate}, {Group: rate}} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			var starts atomic.Int64
			queue := chores.Kind(limits, func(a *workflow.Attempt, _ string) (string, error) {
				starts.Add(int64(a.Attempt()))
				return "", nil
			})
			n.Deploy(queue)
			n.blockFor(time.Second, "Chores", "Work", func() {
				for range 12 {
					do(t, n, chores.Add, "main", textJob{})
				}
				n.Advance(10 * time.Second)
			})
			n.Stop()
			n.Advance(10 * time.Second)
			n.Deploy(queue)
			for second := range int64(10) {
				n.Advance(time.Second)
				if starts.Load() > 2*second+3 {
					t.Fatalf("%d jobs have started in %d s", starts.Load(), second+1)
				}
			}
			if starts.Load() != 12 {
				t.Errorf("%d of 12 jobs have started", starts.Load())
			}
		})
	}
}

func TestRetriesOfJobsHaveJitter(t *testing.T) {
	t.Parallel()
	const jobs = 30
	r := newQueueRig(t, forWorkers(workflow.Limits{}))
	for range jobs {
		queueDo(r, chores.Add, textJob{})
		queueDo(r, chores.Finish, textOutcome{Token: r.take("")[0].Token, Fault: &workflow.Fault{}})
	}
	r.Advance(750 * time.Millisecond)
	if due := len(queueDo(r, chores.Take, workflow.Take{Max: jobs})); due == 0 || due == jobs {
		t.Errorf("%d of %d jobs are due", due, jobs)
	}
}

// Retry asks again for the write that has ended a job, but not if the job has acted on the refusal.
func TestRetryRepeatsARefusedWrite(t *testing.T) {
	t.Parallel()
	for request, heard := range map[string]int{"returns": 1, "wraps": 1, "takes back": 0} {
		r := newQueueRig(t, chores.Kind(oneAttempt, hearOrGiveUp))
		r.deaf.Store(new(error(unwanted)))
		r.add(request)
		queueDo(r, chores.Retry, request)
		r.deaf.Store(nil)
		queueDo(r, chores.Retry, request)
		r.counts(0, 0, 1-heard)
		if b := r.boss(); len(b.Heard) != heard || b.Total != heard {
			t.Errorf("%s: the boss is %+v", request, b)
		}
	}
}

func TestRetryOfARunRepeatsTheRefusedWriteOfItsJob(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, chores.Kind(oneAttempt, hearOrGiveUp), managers())
	r.deaf.Store(new(error(unwanted)))
	queueTell(r, manager.Start, "m", "")
	r.deaf.Store(nil)
	queueTell(r, manager.Retry, "m", struct{}{})
	if b := r.boss(); len(b.Heard) != 1 || b.Total != 1 {
		t.Errorf("the boss is %+v", b)
	}
}

func hearOrGiveUp(a *workflow.Attempt, request string) (string, error) {
	_, _ = tally.Call(a, a, "main", 1)
	_, err := hear.Call(a, a, "main", textDone{})
	switch {
	case err != nil && request == "wraps":
		err = fmt.Errorf("telling the boss: %w", err)
	case err != nil && request == "takes back":
		_, _ = tally.Call(a, a, "main", -1)
	}
	return "", err
}

func TestFailingAndDeadJobsAreFindings(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(chores.Kind(workflow.Limits{}, func(a *workflow.Attempt, _ string) (string, error) {
			if a.Key() == "dies" {
				return "", unwanted
			}
			return "", io.ErrUnexpectedEOF
		}))
		check := func(want string) {
			n.Advance(10 * time.Second)
			activity, err := n.Activity(t.Context(), nil)
			var got []string
			for _, f := range activity.GetFindings() {
				if strings.HasPrefix(f.GetAlert(), "QuernJobs") {
					got = append(got, f.GetAlert(), f.GetKey())
				}
			}
			if err != nil || strings.Join(got, " ") != want {
				t.Errorf("the findings are %v, %v; want %q", activity.GetFindings(), err, want)
			}
		}
		do(t, n, chores.Add, "dies", textJob{ID: "j"})
		do(t, n, chores.Add, "fails", textJob{ID: "j"})
		check("QuernJobsDead dies QuernJobsFail fails")
		do(t, n, chores.Drop, "fails", "j")
		check("QuernJobsDead dies")
		do(t, n, chores.Drop, "dies", "j")
		check("")
	})
}

func TestQuotedErrorOfAnOperatorUsesUpNoAttempt(t *testing.T) {
	t.Parallel()
	for _, readOnly := range []bool{false, true} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			n.Deploy(accounts, chores.Kind(oneAttempt, func(*workflow.Attempt, string) (string, error) {
				if err := n.SetReadOnly(t.Context(), readOnly); err != nil {
					return "", err
				}
				readOnly = false
				_, err := add.Call(t.Context(), n, "a", 1)
				if err = errors.Join(err, n.SetReadOnly(t.Context(), false)); err != nil {
					return "", errors.New("cannot pay: " + err.Error())
				}
				return "", nil
			}))
			start := func() { do(t, n, chores.Add, "main", textJob{}) }
			if readOnly {
				start()
			} else {
				n.blockFor(10*time.Second, "Account", "Add", start)
			}
			n.Advance(time.Minute)
			if got := cents(t, n, "a"); got != 1 {
				t.Errorf("the balance is %d, want 1", got)
			}
		})
	}
}

func TestBlockedWorkerUsesUpNoAttempt(t *testing.T) {
	t.Parallel()
	for method, left := range map[string]int{"Finish": 1, "Extend": 1, "Add": 0} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			n.Deploy(forWorkers(oneAttempt))
			do(t, n, chores.Add, "main", textJob{})
			do(t, n, chores.Take, "main", workflow.Take{})
			n.blockFor(10*time.Second, "Chores", method, func() {})
			for _, want := range []int{left, 0} {
				if leases := do(t, n, chores.Take, "main", workflow.Take{Wait: 10 * time.Second}); len(leases) != want {
					t.Errorf("after a block of %s, the leases are %+v, want %d", method, leases, want)
				}
			}
		})
	}
}

func TestRatesHoldForRunsThatWereHeldBack(t *testing.T) {
	t.Parallel()
	rate := workflow.Limit{Starts: 2, Per: time.Second}
	for held, limits := range map[time.Duration]workflow.Limits{time.Second: {Total: rate}, 70 * time.Second: {Group: rate}} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			var starts atomic.Int64
			kinds := []*grains.Kind{chores.KindFor(limits, errand), managers(), errands(func(*workflow.Attempt, string) (string, error) {
				starts.Add(1)
				return "", nil
			})}
			n.Deploy(kinds...)
			fill := func() {
				do(t, n, manager.Start, "canceled", "")
				do(t, n, manager.Start, "aborted", "")
				for i := range 13 {
					do(t, n, chores.Add, "main", textJob{ID: fmt.Sprint(i)})
				}
				n.Advance(10 * time.Second)
				do(t, n, manager.Cancel, "canceled", "")
				do(t, n, manager.Abort, "aborted", "")
				do(t, n, chores.Interrupt, "main", "0")
			}
			n.blockFor(0, "Errand", "workflow_begin", func() { n.blockFor(held, "Errand", "workflow_inquire", fill) })
			n.Deploy(kinds...)
			n.wantTwoPerSecond(&starts, 12)
			for key, err := range errand.List(t.Context(), n, workflow.Queued) {
				t.Errorf("%s is still queued (%v)", key, err)
			}
		})
	}
}

func TestRatesHoldForRunsAfterAPause(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		var starts atomic.Int64
		limits := workflow.Limits{Total: workflow.Limit{Starts: 2, Per: time.Second}}
		n.Deploy(chores.KindFor(limits, errand), errands(func(*workflow.Attempt, string) (string, error) {
			starts.Add(1)
			return "", nil
		}))
		paused := n.PauseGrains(t.Context())
		for range 12 {
			do(t, n, chores.Add, "main", textJob{})
			n.Advance(time.Second)
		}
		if err := errors.Join(paused, n.ResumeGrains(t.Context())); err != nil {
			t.Fatal(err)
		}
		n.wantTwoPerSecond(&starts, 12)
	})
}

// wantTwoPerSecond checks the rate at which runs begin, and their number.
func (n *realNode) wantTwoPerSecond(starts *atomic.Int64, want int64) {
	n.t.Helper()
	var total int64
	for second := range 40 { // a message that was blocked waits for up to 30 s
		n.Advance(time.Second)
		begun := starts.Swap(0)
		if begun > 3 {
			n.t.Fatalf("%d runs have begun in second %d", begun, second)
		}
		total += begun
	}
	if total != want {
		n.t.Errorf("%d runs have begun, want %d", total, want)
	}
}
