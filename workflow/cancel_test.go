package workflow_test

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/workflow"
)

var flaky = workflow.NewStep[int, int]("Flaky")

// outage is the service behind the step flaky. Each attempt deposits its request before it may fail.
type outage struct {
	over     atomic.Bool
	with     error
	attempts atomic.Int32
	id       atomic.Value
}

func newOutage() *outage { return &outage{with: errors.New("the service is down")} }

func (o *outage) part(t *testing.T) workflow.Part {
	t.Helper()
	return workflow.OnStep(flaky, func(a *workflow.Attempt, n int) (int, error) {
		o.attempts.Add(1)
		if id := o.id.Swap(a.ID()); n == 1 && id != nil && id != a.ID() {
			t.Errorf("the ID has changed from %v to %s", id, a.ID())
		}
		if _, err := add.Call(a, a, "flaky", n); err != nil || o.over.Load() {
			return n, err
		}
		return 0, o.with
	})
}

func undoWith(name string, line func(*workflow.Run) error) func(*workflow.Run) {
	return func(w *workflow.Run) { w.Undo(name, line) }
}

func adding(key string, n int) func(*workflow.Run) error {
	return func(w *workflow.Run) error {
		_, err := workflow.Call(w, add, key, n)
		return err
	}
}

func failing(c code) code {
	return func(w *workflow.Run, n int) (string, error) {
		_, _ = c(w, n)
		return "", rejected
	}
}

func TestCancelWaitsForAStepThatHasBegun(t *testing.T) {
	t.Parallel()
	service := newOutage()
	w := begun(t, func(w *workflow.Run, _ int) (string, error) {
		if _, err := flaky.Do(w, 1); err != nil {
			return "", err
		}
		w.Undo("take back", adding("flaky", -1))
		_, err := workflow.Call(w, add, "flaky", 100)
		return "", err
	}, service.part(t))
	do(t, w, order.Cancel, "o", "first reason")
	do(t, w, order.Cancel, "o", "second reason")
	w.Advance(time.Minute)
	wantRun(t, w, workflow.Running, "")
	if stuck := w.Stuck(); len(stuck) != 1 || !stuck[0].Task || stuck[0].Method != "Flaky" {
		t.Errorf("the stuck messages are %v", stuck)
	}
	service.over.Store(true)
	w.Advance(5 * time.Minute)
	wantRun(t, w, workflow.Stopped, "RUN_CANCELED: first reason")
	if got := cents(t, w, "flaky"); got != 0 {
		t.Errorf("the balance is %d, want 0", got)
	}
	wantRefusal(t, w, order.Retry, "o", none{}, workflow.Ended)
}

func TestCancelInterruptsAndAbortDoesNotUndo(t *testing.T) {
	t.Parallel()
	for name, abort := range map[string]bool{"cancel": false, "abort": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			service := newOutage()
			step, method, want := flaky.Interruptible(), order.Cancel, 0
			if abort {
				step, method, want = flaky, order.Abort, 1
			}
			w := begun(t, func(w *workflow.Run, _ int) (string, error) {
				w.Undo("take back", adding("flaky", -1))
				ship.Go(w, "s", "box")
				_, err := step.Do(w, 1)
				return "", err
			}, service.part(t))
			do(t, w, method, "o", "enough")
			wantRun(t, w, workflow.Stopped, "enough")
			before := service.attempts.Load()
			w.Advance(time.Hour)
			if got := cents(t, w, "flaky"); got != want || service.attempts.Load() != before {
				t.Errorf("the balance is %d, want %d; %d more attempts", got, want, service.attempts.Load()-before)
			}
			if child := status(t, w, ship, "s"); child.Phase != workflow.Stopped || child.Fault.Message != "canceled by Order/o" {
				t.Errorf("the child is %+v", child)
			}
		})
	}
}

func TestFunctionDecidesWhatACancellationMeans(t *testing.T) {
	t.Parallel()
	for phase, result := range map[workflow.Phase]error{
		workflow.Succeeded: nil, workflow.Failed: rejected, workflow.Stopped: order.Again(1),
	} {
		w := begun(t, func(w *workflow.Run, _ int) (string, error) {
			_ = w.Sleep("wait", time.Hour)
			return "", result
		})
		do(t, w, order.Cancel, "o", "")
		wantRun(t, w, phase, "")
	}
}

func TestReturnAwaitsWhatItHasStarted(t *testing.T) {
	t.Parallel()
	service := newOutage()
	w := begun(t, lines(func(w *workflow.Run) {
		w.Timer("timer", time.Hour)
		workflow.Go(w, "side", func(w *workflow.Run) (int, error) {
			_, _ = flaky.Do(w, 1)
			return double.Do(w, 1)
		})
		workflow.First(w, ship.Go(w.Scope("raced"), "raced", "box"), w.Timer("moment", time.Second))
		charge.Go(w, 1)
		ship.Go(w, "forgotten", "box")
	}), service.part(t))
	w.Advance(time.Minute)
	wantRun(t, w, workflow.Running, "")
	service.over.Store(true)
	w.Advance(24 * time.Hour)
	wantRun(t, w, workflow.Succeeded, "done")
	var got string
	for _, r := range history(t, w, order, "o") {
		got += fmt.Sprint(r.Name, "=", errors.Is(r.Fault.Err(), workflow.Canceled), " ")
	}
	if want := "Charge=false Ship=false moment=false raced:Ship=true side/Double=true side/Flaky=false timer=true "; got != want {
		t.Errorf("the canceled operations are %s, want %s", got, want)
	}
}

func TestUndoRunsLatestFirst(t *testing.T) {
	t.Parallel()
	undo := func(name string) func(*workflow.Run) { return undoWith(name, adding("log", 1)) }
	w := begun(t, failing(lines(undo("a"), func(w *workflow.Run) {
		slow := workflow.Go(w, "slow", func(w *workflow.Run) (string, error) {
			return lines(undo("b"), sleeping(time.Hour), undo("e"))(w, 0)
		})
		_, _ = lines(undo("c"), sleeping(time.Minute), undo("d"))(w, 0)
		_, _ = slow.Wait(w)
	})))
	w.Advance(time.Hour)
	wantRun(t, w, workflow.Failed, "REJECTED")
	var got string
	for _, r := range history(t, w, order, "o") {
		if name, ok := strings.CutPrefix(r.Name, "$undo/"); ok {
			got += strings.TrimSuffix(name, "Account.Add") + string(r.Result) + " "
		}
	}
	if want := "a/5 c/3 d/2 slow/b/4 slow/e/1 "; got != want {
		t.Errorf("the undo functions have run as %s, want %s", got, want)
	}
	wantRefusal(t, w, order.Retry, "o", none{}, workflow.Ended)
}

func TestFailedUndoBlocksUntilRetry(t *testing.T) {
	t.Parallel()
	w := begun(t, failing(lines(undoWith("first", adding("b", 1)), undoWith("second", adding("a", 1)), sleeping(time.Second))))
	do(t, w, setClosed, "a", true)
	w.Advance(time.Second)
	wantRun(t, w, workflow.Blocked, "cannot undo second: quern: CLOSED")
	do(t, w, order.Retry, "o", none{})
	wantRun(t, w, workflow.Blocked, "cannot undo second")
	do(t, w, setClosed, "a", false)
	do(t, w, order.Cancel, "o", "undo functions ignore this")
	w.Advance(2 * time.Minute)
	wantRun(t, w, workflow.Blocked, "cannot undo second")
	do(t, w, order.Retry, "o", none{})
	wantRun(t, w, workflow.Failed, "REJECTED")
	if a, b := cents(t, w, "a"), cents(t, w, "b"); a != 1 || b != 1 {
		t.Errorf("the balances are %d and %d, want 1", a, b)
	}
}

func TestUndoWithinUndoBlocks(t *testing.T) {
	t.Parallel()
	w := begun(t, failing(lines(undoWith("outer", func(w *workflow.Run) error {
		w.Undo("inner", adding("a", 1))
		return nil
	}))))
	wantRun(t, w, workflow.Blocked, "within an undo function")
	do(t, w, order.Abort, "o", "")
}

func TestRetryRepeatsNoWrite(t *testing.T) {
	t.Parallel()
	service := newOutage()
	w := begun(t, func(w *workflow.Run, _ int) (string, error) {
		_, err := workflow.Go(w, "side", func(w *workflow.Run) (int, error) {
			return flaky.With(workflow.Retries{Attempts: 2}).Do(w, 1)
		}).Wait(w)
		if err != nil {
			return "", err
		}
		return "done", w.Sleep("month", 720*time.Hour)
	}, service.part(t))
	w.Advance(4 * 24 * time.Hour)
	wantRun(t, w, workflow.Failed, "HANDLER_FAILED: Order/Flaky: the service is down")
	if got := service.attempts.Load(); got != 2 {
		t.Errorf("%d attempts, want 2", got)
	}
	service.over.Store(true)
	if phase := do(t, w, order.Retry, "o", none{}); phase != workflow.Running {
		t.Errorf("Retry returned %s", phase)
	}
	w.Advance(720 * time.Hour)
	wantRun(t, w, workflow.Succeeded, "done")
	if got := cents(t, w, "flaky"); got != 1 {
		t.Errorf("the balance is %d, want 1", got)
	}
	wantRefusal(t, w, order.Retry, "o", none{}, workflow.Ended)
}

func TestWhatRetryRepeats(t *testing.T) {
	t.Parallel()
	step := func(w *workflow.Run, scope int) error {
		_, err := flaky.Do(w.Scope(scope), scope)
		return err
	}
	for name, c := range map[string]struct {
		line     func(*workflow.Run) error
		repeated bool
	}{
		"parallel steps": {func(w *workflow.Run) error {
			_, err := workflow.All(w, flaky.Go(w.Scope(2), 2), flaky.Go(w.Scope(3), 3), double.Go(w, 1))
			return err
		}, true},
		"a later step": {func(w *workflow.Run) error {
			defer doing(double, 1)(w)
			return step(w, 2)
		}, false},
		"a canceled timer": {func(w *workflow.Run) error {
			w.Timer("deadline", time.Hour)
			return step(w, 2)
		}, false},
		"an undo step that fails": {func(w *workflow.Run) error {
			w.Undo("try", func(w *workflow.Run) error {
				_ = step(w, 3)
				return nil
			})
			return step(w, 2)
		}, false},
		"a timeout": {func(w *workflow.Run) error {
			_, err := approval.Wait(w, time.Second)
			return err
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			service := &outage{with: closed}
			w := begun(t, func(w *workflow.Run, _ int) (string, error) { return "", c.line(w) }, service.part(t))
			w.Advance(time.Second)
			wantRun(t, w, workflow.Failed, "")
			service.over.Store(true)
			if !c.repeated {
				wantRefusal(t, w, order.Retry, "o", none{}, workflow.Ended)
				return
			}
			do(t, w, order.Retry, "o", none{})
			wantRun(t, w, workflow.Succeeded, "")
		})
	}
}

func TestChildren(t *testing.T) {
	t.Parallel()
	service := &outage{with: closed.Refuse("for good").With("since", "today")}
	w := grainstest.New(t, accounts,
		ship.Kind(func(w *workflow.Run, what string) (string, error) {
			switch what {
			case "again":
				return "", ship.Again("box")
			case "refused":
				_, err := flaky.Do(w, 2)
				return "", err
			case "box":
				return what, nil
			default:
				return "", w.Sleep("pack", time.Hour)
			}
		}, service.part(t)),
		order.Kind(func(w *workflow.Run, _ int) (text string, _ error) {
			for _, key := range []string{"again", "refused", "taken", "aborted", "erased"} {
				out, err := ship.Do(w.Scope(key), key, key)
				if e, ok := errors.AsType[*failure.Error](err); ok {
					out = fmt.Sprint(e.Refusal(), " ", e.Details())
				}
				text += strings.TrimPrefix(out, "quern: ") + ", "
			}
			return text, nil
		}))
	do(t, w, ship.Start, "taken", "taken")
	do(t, w, order.Start, "o", 0)
	w.Settle()
	wantRefusal(t, w, ship.Start, "aborted", "aborted", workflow.Exists)
	wantRefusal(t, w, ship.Retry, "refused", none{}, workflow.Ended)
	do(t, w, ship.Abort, "aborted", "")
	w.Settle()
	do(t, w, ship.Erase, "erased", none{})
	do(t, w, ship.Erase, "again", none{})
	wantRun(t, w, workflow.Succeeded, "box, CLOSED map[since:today], RUN_EXISTS map[], RUN_CANCELED map[], RUN_CANCELED map[], ")
}

// TestParentRetriesItsJob plays a queue that sends a job again after the job's run has ended.
func TestParentRetriesItsJob(t *testing.T) {
	t.Parallel()
	service, parent := &outage{with: closed}, new(clogged)
	parent.repaired.Store(true)
	w := grainstest.New(t, accounts, parent.kind(), order.Kind(func(w *workflow.Run, _ int) (string, error) {
		_, err := flaky.Do(w, 1)
		return "", err
	}, service.part(t)))
	for i, want := range []workflow.Phase{workflow.Failed, workflow.Succeeded, workflow.Succeeded} {
		do(t, w, peerSend, "p", 0)
		got := status(t, w, order, "0")
		if results := parent.repair(t, w); got.Phase != want || results != i+1 || cents(t, w, "flaky") != 1 {
			t.Errorf("after %d jobs, the run is %+v, and has sent %d results", i+1, got, results)
		}
		w.Advance(2 * 24 * time.Hour)
		service.over.Store(true)
	}
}
