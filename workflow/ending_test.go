package workflow_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/workflow"
)

func TestUndoWaitsForStrayAttempts(t *testing.T) {
	t.Parallel()
	slow := workflow.NewStep[int, int]("Slow")
	for name, c := range map[string]struct {
		step    workflow.Step[int, int]
		inChild bool
		hangs   bool
	}{
		"interrupted": {step: slow.Interruptible()},
		"abandoned":   {step: slow.With(workflow.Retries{Timeout: time.Second, Attempts: 1})},
		"in a child":  {step: slow.Interruptible(), inChild: true},
		"forever":     {step: slow.Interruptible(), hangs: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
				released, release := context.WithCancel(t.Context())
				defer release()
				stubborn := workflow.OnStep(slow, func(*workflow.Attempt, int) (int, error) {
					<-released.Done()
					return 0, nil
				})
				child, work := workflow.New[int, string]("Child"), doing(c.step, 0)
				children := child.Kind(lines(work), stubborn)
				if c.inChild {
					work = func(w *workflow.Run) { _, _ = child.Do(w, "c", 0) }
				}
				n.Deploy(accounts, children, order.Kind(failing(lines(undoWith("undo", adding("a", 1)), work)), stubborn))
				do(t, n, order.Start, "o", 0)
				n.Settle()
				do(t, n, order.Cancel, "o", "")
				n.Advance(10 * time.Second)
				if s := status(t, n, order, "o"); cents(t, n, "a") != 0 || s.Lingering == "" {
					t.Errorf("while the attempt runs, the run is %+v", s)
				}
				if c.hangs {
					n.Advance(11 * time.Minute)
				} else {
					release()
				}
				wantRun(t, n, workflow.Failed, "REJECTED")
			})
		})
	}
}

func TestRetryRepeatsTheWriteThatFailedAStep(t *testing.T) {
	t.Parallel()
	w := begun(t, func(w *workflow.Run, _ int) (string, error) {
		sleeping(time.Second)(w)
		_, err := flaky.Do(w, 1)
		return "", err
	}, new(outage).part(t))
	do(t, w, setClosed, "flaky", true)
	w.Advance(time.Second)
	do(t, w, order.Retry, "o", none{})
	wantRun(t, w, workflow.Failed, "CLOSED")
	do(t, w, setClosed, "flaky", false)
	do(t, w, order.Retry, "o", none{})
	wantRun(t, w, workflow.Succeeded, "")
}

func TestCancelAtTheLimitOfOperations(t *testing.T) {
	t.Parallel()
	w := begun(t, func(w *workflow.Run, _ int) (string, error) {
		w.Undo("refund", adding("a", 1))
		for i := range 10_000 {
			w.Scope(i).Since("padding")
		}
		return "", w.Sleep("poll", time.Minute)
	})
	wantRun(t, w, workflow.Blocked, "more than 10000 operations")
	do(t, w, order.Cancel, "o", "enough")
	wantRun(t, w, workflow.Stopped, "enough")
	if got := cents(t, w, "a"); got != 1 {
		t.Errorf("the balance is %d, want 1", got)
	}
}

func TestEraseReachesAllDescendants(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		queue := workflow.NewQueue[int, string]("Line")
		n.Deploy(accounts, queue.KindFor(workflow.Limits{}, order), order.Kind(func(w *workflow.Run, depth int) (string, error) {
			if depth == 0 {
				return "", nil
			}
			if w.Round() < 2 {
				_, _ = order.Do(w, fmt.Sprint(w.Key(), w.Round()), 0)
				return "", order.Again(depth)
			}
			w.Undo("count", adding("undone", 1))
			_, _ = order.Do(w.Scope("ended"), w.Key()+"e", 0)
			_, _ = queue.Do(w, "main", workflow.Job[int]{})
			order.Go(w, w.Key()+"r", depth-1)
			return "", w.Sleep("wait", time.Hour)
		}))
		do(t, n, order.Start, "o", 3)
		n.Settle()
		n.must(n.PauseGrains(t.Context()))
		do(t, n, order.Abort, "o", "")
		do(t, n, order.Erase, "o", none{})
		n.must(n.ResumeGrains(t.Context()))
		n.Settle()
		n.wantNoGrains("Order")
		if got := cents(t, n, "undone"); got != 2 {
			t.Errorf("%d runs were undone, want 2", got)
		}
	})
}

func (n *realNode) wantNoGrains(kind string) {
	n.t.Helper()
	for key, err := range handles.Keys(n.t.Context(), n, kind, handles.KeyOptions{}) {
		n.t.Fatalf("%s still has the key %v, %v", kind, key, err)
	}
}

func TestTimersAfterABlock(t *testing.T) {
	t.Parallel()
	for want, line := range map[string]func(w *workflow.Run, start time.Time){
		"10m": func(w *workflow.Run, start time.Time) { _ = w.SleepUntil("date", start.Add(10*time.Minute)) },
		"11m": func(w *workflow.Run, start time.Time) { _ = w.Sleep("date", start.Add(11*time.Minute).Sub(w.Now())) },
		"12m": func(w *workflow.Run, start time.Time) { _, _ = note.WaitUntil(w, start.Add(12*time.Minute)) },
		"5m":  func(w *workflow.Run, _ time.Time) { _, _ = note.WaitUntil(w, w.Now()) },
		"7m":  func(w *workflow.Run, _ time.Time) { _, _ = note.Wait(w, 2*time.Minute) },
	} {
		var mended atomic.Bool
		w := begun(t, func(w *workflow.Run, _ int) (string, error) {
			start := w.Now()
			doing(double, 1)(w)
			if !mended.Load() {
				panic("bug")
			}
			line(w, start)
			return "after " + w.Now().Sub(start).String(), nil
		})
		w.Advance(5*time.Minute - time.Second)
		mended.Store(true)
		w.Advance(time.Hour)
		wantRun(t, w, workflow.Succeeded, "after "+want)
	}
}

func TestTimeoutCoversAllRounds(t *testing.T) {
	t.Parallel()
	w := begun(t, func(w *workflow.Run, _ int) (string, error) {
		w.Undo("refund", adding("a", w.Round()))
		if err := w.Sleep("wait", time.Hour); err != nil {
			return "", err
		}
		return "", order.Again(0)
	}, workflow.Timeout(150*time.Minute))
	w.Advance(150 * time.Minute)
	wantRun(t, w, workflow.Stopped, "TIMED_OUT")
	if got := cents(t, w, "a"); got != 2 {
		t.Errorf("the balance is %d, want 2", got)
	}
	for _, invalid := range []workflow.Part{workflow.Timeout(-1), workflow.IfEnded(workflow.Follow)} {
		if err := w.Deploy(accounts, ships(), newBank().orders(lines(), invalid)); err == nil {
			t.Error("an invalid part was accepted")
		}
	}
}

func TestStartReplacesARunThatHasEnded(t *testing.T) {
	t.Parallel()
	w := begun(t, func(w *workflow.Run, n int) (string, error) {
		before, err := workflow.Read(w, balance, "a", none{})
		return fmt.Sprint(before), errors.Join(err, adding("a", n)(w), w.Sleep("wait", time.Hour))
	}, workflow.IfEnded(workflow.Replace))
	wantRefusal(t, w, order.Start, "o", 6, workflow.Exists)
	for _, want := range []string{"0", "5", "10"} {
		do(t, w, order.Start, "o", 5)
		w.Advance(time.Hour)
		wantRun(t, w, workflow.Succeeded, want)
	}
}

func TestProblemsNameTheirLine(t *testing.T) {
	t.Parallel()
	var evaluations atomic.Int32
	for problem, line := range map[string]func(*workflow.Run){
		"used twice":      func(w *workflow.Run) { _, _ = workflow.All(w, double.Go(w, 1), double.Go(w, 1)) },
		"another request": func(w *workflow.Run) { _, _ = double.Do(w, int(evaluations.Add(1))) },
		"OnSignal":        func(w *workflow.Run) { _, _ = errandEnds.Wait(w, workflow.Forever) },
		"panicked":        func(*workflow.Run) { panic("bug") },
		"workflow.Go instead": func(w *workflow.Run) {
			var all sync.WaitGroup
			for i := range 3 {
				all.Go(func() { _, _ = double.Do(w.Scope(i), 1) })
			}
			all.Wait()
		},
	} {
		w := begun(t, lines(line))
		wantRun(t, w, workflow.Blocked, problem)
		wantRun(t, w, workflow.Blocked, " (at ending_test.go:")
		do(t, w, order.Abort, "o", "")
	}
}

func TestDroppedTimerIsSetAgain(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(order.Kind(lines(sleeping(5 * time.Second))))
		do(t, n, order.Start, "o", 0)
		n.dropMessages()
		n.Advance(5 * time.Second)
		wantRun(t, n, workflow.Succeeded, "done")
	})
}

var startOrder = grains.Write[time.Duration, none]("Desk", "StartOrder")

// desks returns a workflow that ends at once, and a kind that starts its run "o" with a message.
func desks() []*grains.Kind {
	return []*grains.Kind{
		order.Kind(func(*workflow.Run, int) (string, error) { return "done", nil }),
		grains.New("Desk", grains.OnWrite(startOrder, func(_ *account, t *grains.Turn, delay time.Duration) (none, error) {
			order.Start.Send(t, "o", 0, grains.After(delay))
			return none{}, nil
		})),
	}
}

func TestEraseWaitsForTheStart(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(desks()...)
		do(t, n, startOrder, "d", 500*time.Millisecond)
		do(t, n, order.Erase, "o", none{})
		wantRun(t, n, "", "")
		do(t, n, order.Erase, "o", none{})
	})
}

func TestWaitInAWorldTakesNoTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, began := grainstest.New(t, desks()...), time.Now()
		if _, err := order.Wait(t.Context(), w, "o"); !errors.Is(err, workflow.NotFound) || time.Since(began) > time.Second {
			t.Errorf("got %v after %v", err, time.Since(began))
		}
		do(t, w, startOrder, "d", 0)
		if result, err := order.Wait(t.Context(), w, "o"); result != "done" {
			t.Errorf("got %q, %v", result, err)
		}
	})
}
