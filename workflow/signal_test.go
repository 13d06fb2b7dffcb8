package workflow_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/workflow"
)

// clocked is a settler whose time can pass.
type clocked interface {
	settler
	Advance(time.Duration)
}

// replayedAndParked begins the run "o" in a world, and on a node that parks its function.
func replayedAndParked(t *testing.T, c code, test func(*testing.T, clocked)) {
	t.Helper()
	test(t, begun(t, c))
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(newBank().orders(c, workflow.CacheFrom(0)))
		do(t, n, order.Start, "o", 5)
		test(t, n)
	})
}

func TestUnreadValueGoesBack(t *testing.T) {
	t.Parallel()
	pause := sleeping(5 * time.Second)
	for name, forget := range map[string]func(*workflow.Run) error{
		"again": func(w *workflow.Run) error {
			note.Go(w, workflow.Forever)
			pause(w)
			return order.Again(0)
		},
		"cancel": func(w *workflow.Run) error {
			f := note.Go(w, workflow.Forever)
			pause(w)
			f.Cancel(w)
			return nil
		},
		"end of a branch": func(w *workflow.Run) error {
			branching(func(w *workflow.Run) { note.Go(w, workflow.Forever) }, pause)(w)
			return nil
		},
		"lost race": func(w *workflow.Run) error {
			workflow.First(w, note.Go(w, workflow.Forever), w.Timer("now", 0))
			pause(w)
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			replayedAndParked(t, func(w *workflow.Run, _ int) (string, error) {
				if w.Round() == 0 {
					if err := forget(w); err != nil {
						return "", err
					}
				}
				first, _ := note.Wait(w.Scope(1), workflow.Forever)
				second, _ := note.Wait(w.Scope(2), workflow.Forever)
				return first + second, nil
			}, func(t *testing.T, w clocked) {
				t.Helper()
				w.Advance(time.Second)
				do(t, w, note.WriteMethod, "o", "a")
				do(t, w, note.WriteMethod, "o", "b")
				w.Advance(5 * time.Second)
				wantRun(t, w, workflow.Succeeded, "ab")
			})
		})
	}
}

func TestRacedSignalsKeepTheirOrder(t *testing.T) {
	t.Parallel()
	replayedAndParked(t, func(w *workflow.Run, _ int) (winners string, _ error) {
		sleeping(time.Second)(w)
		for i := range 4 {
			a, b := note.Go(w.Scope(i), workflow.Forever), approval.Go(w.Scope(i), workflow.Forever)
			winners += fmt.Sprint(workflow.First(w, a, b))
			a.Cancel(w)
			b.Cancel(w)
		}
		return winners, nil
	}, func(t *testing.T, w clocked) {
		t.Helper()
		for range 2 {
			do(t, w, approval.WriteMethod, "o", true)
			do(t, w, note.WriteMethod, "o", "")
		}
		w.Advance(time.Second)
		wantRun(t, w, workflow.Succeeded, "1010")
	})
}

func TestValueIsReadAfterACancelAndARetry(t *testing.T) {
	t.Parallel()
	service := &outage{with: closed}
	w := begun(t, func(w *workflow.Run, _ int) (string, error) {
		f := note.Go(w, workflow.Forever)
		sleeping(time.Second)(w)
		if _, err := flaky.Do(w, 1); err != nil {
			return "", err
		}
		f.Cancel(w)
		return f.Wait(w)
	}, service.part(t))
	do(t, w, note.WriteMethod, "o", "paid")
	w.Advance(time.Second)
	s, last := status(t, w, order, "o"), history(t, w, order, "o")[3]
	if s.Phase != workflow.Failed || s.Unread != 1 || last.Type != "unread" || string(last.Result) != `"paid"` {
		t.Errorf("the run is %+v, and its last record is %+v", s, last)
	}
	service.over.Store(true)
	do(t, w, order.Retry, "o", none{})
	if s := status(t, w, order, "o"); s.Result != "paid" || s.Unread != 0 {
		t.Errorf("after Retry, the run is %+v", s)
	}
}

func TestAbortAndRemovedReportUnreadValues(t *testing.T) {
	t.Parallel()
	for _, abort := range []bool{true, false} {
		w := begun(t, lines(func(w *workflow.Run) {
			note.Go(w, workflow.Forever)
			_, _ = approval.Wait(w, workflow.Forever)
		}, sleeping(time.Hour)))
		do(t, w, note.WriteMethod, "o", "unread")
		do(t, w, approval.WriteMethod, "o", true)
		if abort {
			do(t, w, order.Abort, "o", "")
		}
		deploy(t, w, accounts, ships(), newBank().orders(lines(removing("Note"), removing("Approve"), sleeping(time.Hour))))
		w.Advance(time.Hour)
		if s := status(t, w, order, "o"); !s.Phase.Final() || s.Unread != 1 {
			t.Errorf("the run is %+v", s)
		}
	}
}

func TestCallsWaitUntilTheChildHasBegun(t *testing.T) {
	t.Parallel()
	tell := workflow.NewStep[string, bool]("Tell")
	for _, send := range []func(*workflow.Run){
		func(w *workflow.Run) { _, _ = workflow.Call(w, errandEnds.WriteMethod, "child", "well") },
		func(w *workflow.Run) {
			_ = workflow.Transact(w, "tell", "home", func(txn *handles.Txn) { errandEnds.In(txn, "child", "well") })
		},
		doing(tell, "well"),
	} {
		bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
			parent := order.Kind(func(w *workflow.Run, _ int) (string, error) {
				child := errand.Go(w, "child", "")
				send(w)
				return child.Wait(w)
			}, workflow.OnStep(tell, func(a *workflow.Attempt, text string) (bool, error) { return errandEnds.Call(a, a, "child", text) }))
			// This version of the child cannot read its request, so the message that begins it waits.
			unready := workflow.New[int, string]("Errand").Kind(lines(), workflow.OnSignal(errandEnds))
			n.Deploy(parent, unready)
			do(t, n, order.Start, "o", 0)
			n.Settle()
			n.Deploy(parent, errands(doChore))
			n.Advance(time.Minute)
			wantRun(t, n, workflow.Succeeded, "well")
		})
	}
}

func TestWaitGivesARunTimeToAppear(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(order.Kind(lines(sleeping(10 * time.Second))))
		time.AfterFunc(time.Second, func() { _, _ = order.Start.Call(t.Context(), n, "o", 0) })
		if got, err := order.Wait(t.Context(), n, "o"); got != "done" {
			t.Errorf("Wait returned %q, %v", got, err)
		}
		if _, err := order.Wait(t.Context(), n, "never"); !errors.Is(err, workflow.NotFound) {
			t.Errorf("without a run, Wait returned %v", err)
		}
	})
}

func TestQueuedRun(t *testing.T) {
	t.Parallel()
	p := new(provider)
	w := grainstest.New(t, chores.KindFor(workflow.Limits{}, errand), errands(p.attempt))
	do(t, w, chores.Pause, "main", true)
	want := map[string]workflow.Phase{
		"signaled": workflow.Succeeded, "canceled": workflow.Stopped, "aborted": workflow.Stopped, "dropped": workflow.Stopped, "erased": "",
	}
	for id := range want {
		do(t, w, chores.Add, "main", textJob{ID: id, Request: id})
	}
	w.Advance(48 * time.Hour)
	if s := status(t, w, errand, "signaled"); s.Phase != workflow.Queued {
		t.Errorf("the run is %+v", s)
	}
	wantRefusal(t, w, errand.Start, "signaled", "", workflow.Exists)
	do(t, w, errandEnds.WriteMethod, "signaled", "well")
	do(t, w, errand.Cancel, "canceled", "")
	do(t, w, errand.Abort, "aborted", "")
	do(t, w, errand.Erase, "erased", none{})
	do(t, w, chores.Drop, "main", "dropped")
	w.Settle()
	do(t, w, chores.Pause, "main", false)
	for id, phase := range want {
		if s := status(t, w, errand, id); s.Phase != phase {
			t.Errorf("the run %s is %+v", id, s)
		}
	}
	if got := slices.Compact(p.take()); len(got) != 1 {
		t.Errorf("the attempts are %q", got)
	}
}

func TestValueRacesWithTheMomentOfItsArrival(t *testing.T) {
	t.Parallel()
	for _, rounds := range []int{0, 1} {
		replayedAndParked(t, func(w *workflow.Run, _ int) (votes string, _ error) {
			if w.Round() < rounds {
				sleeping(2 * time.Second)(w)
				return "", order.Again(0)
			}
			closing := w.Timer("closing", 5*time.Second)
			sleeping(10 * time.Second)(w)
			for i := 0; ; i++ {
				next := note.Go(w.Scope(i), workflow.Forever)
				if workflow.First(w, closing, next) == 0 {
					return "[" + votes + "]", w.Sleep("count", time.Second)
				}
				vote, _ := next.Wait(w)
				votes += vote
			}
		}, func(t *testing.T, w clocked) {
			t.Helper()
			for _, vote := range []string{"a", "b", "late"} {
				do(t, w, note.WriteMethod, "o", vote)
				w.Advance(4 * time.Second)
			}
			w.Advance(5 * time.Second)
			wantRun(t, w, workflow.Succeeded, "[ab]")
		})
	}
}

func TestNewWaitChangesNoEarlierChoice(t *testing.T) {
	t.Parallel()
	racing := func(withNote bool) code {
		return func(w *workflow.Run, _ int) (string, error) {
			futures := []workflow.AnyFuture{w.Timer("closing", time.Second)}
			sleeping(time.Minute)(w)
			if withNote {
				futures = append(futures, note.Go(w, workflow.Forever))
			}
			winner := workflow.First(w, futures...)
			return fmt.Sprint(winner), errors.Join(w.Sleep("count", time.Hour), w.Sleep("recount", time.Hour))
		}
	}
	w := begun(t, racing(false))
	do(t, w, note.WriteMethod, "o", "")
	w.Advance(2 * time.Minute)
	deploy(t, w, accounts, ships(), newBank().orders(racing(true)))
	w.Advance(2 * time.Hour)
	wantRun(t, w, workflow.Succeeded, "0")
}
