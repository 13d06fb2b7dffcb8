package workflow_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/workflow"
)

func wantCheck(t *testing.T, w handles.Invoker, problem string, program ...*grains.Kind) {
	t.Helper()
	found, err := workflow.CheckIn(t.Context(), w, program[0], program)
	if err != nil || !strings.Contains(found["o"], problem) || (problem == "" && len(found) > 0) {
		t.Errorf("Check returned %v, %v; want %q", found, err, problem)
	}
}

// tillOf returns a kind that reports whether a payment has the wanted request, or fails if it is broken.
func tillOf[Q comparable](broken bool, want Q) *grains.Kind {
	return grains.New("Till", grains.OnWrite(grains.Write[Q, bool]("Till", "Pay"), func(_ *account, _ *grains.Turn, in Q) (bool, error) {
		if broken {
			return false, errors.New("a bug")
		}
		return in == want, nil
	}))
}

func payingTill[Q any](in Q, inTransaction bool) *grains.Kind {
	pay := grains.Write[Q, bool]("Till", "Pay")
	return order.Kind(func(w *workflow.Run, _ int) (string, error) {
		if !inTransaction {
			intact, err := workflow.Call(w, pay, "t", in)
			return fmt.Sprint(intact), err
		}
		var intact grains.Reply[bool]
		err := workflow.Transact(w, "pay", "t", func(txn *handles.Txn) { intact = pay.In(txn, "t", in) })
		return fmt.Sprint(intact.Value()), err
	})
}

func TestPendingCallKeepsItsRequest(t *testing.T) {
	t.Parallel()
	type optional struct {
		Amount int `json:",omitempty"`
	}
	for _, txn := range []bool{false, true} {
		for name, next := range map[string][]*grains.Kind{
			"renamed":            {tillOf(false, optional{5}), payingTill(optional{5}, txn)},
			"retyped":            {tillOf(false, "5"), payingTill("5", txn)},
			"only the recipient": {tillOf(false, renamedQuote{5}), payingTill(quote{5}, txn)},
		} {
			t.Run(fmt.Sprint(name, " ", txn), func(t *testing.T) {
				t.Parallel()
				w := grainstest.New(t, tillOf(true, quote{5}), payingTill(quote{5}, txn))
				do(t, w, order.Start, "o", 0)
				w.Settle()
				deploy(t, w, next...)
				w.Advance(time.Minute)
				deploy(t, w, tillOf(false, quote{5}), payingTill(quote{5}, txn))
				w.Advance(5 * time.Minute)
				wantRun(t, w, workflow.Succeeded, "true")
			})
		}
	}
}

func TestRenamedStepKeepsItsID(t *testing.T) {
	t.Parallel()
	failed, working := &provider{err: errors.New("no reply")}, new(provider)
	before, after := workflow.NewStep[string, string]("Pay"), workflow.NewStep[string, string]("Settle")
	w := grainstest.New(t, order.Kind(lines(doing(before, "")), workflow.OnStep(before, failed.attempt)))
	do(t, w, order.Start, "o", 0)
	w.Settle()
	wrong := order.Kind(lines(removing("Pay"), doing(after, "")), workflow.OnStep(before, working.attempt), workflow.OnStep(after, working.attempt))
	wantCheck(t, w, "use StoredAs", wrong)
	deploy(t, w, wrong)
	w.Advance(time.Minute)
	wantRun(t, w, workflow.Blocked, "Settle may repeat its effect")

	after = after.StoredAs("Pay")
	deploy(t, w, order.Kind(lines(doing(after, "")), workflow.OnStep(after, working.attempt)))
	w.Advance(time.Minute)
	wantRun(t, w, workflow.Succeeded, "done")
	if ids := slices.Compact(append(failed.take(), working.take()...)); len(ids) != 1 {
		t.Errorf("the attempts are %q", ids)
	}
}

func TestRenamedSignalKeepsItsValues(t *testing.T) {
	t.Parallel()
	reading := func(s workflow.Signal[string]) *grains.Kind {
		return order.Kind(func(w *workflow.Run, _ int) (all string, _ error) {
			sleeping(time.Minute)(w)
			for i := range 3 {
				text, _ := s.Wait(w.Scope(i), time.Hour)
				all += text
			}
			return all, nil
		}, workflow.OnSignal(s))
	}
	w, remark := grainstest.New(t, reading(note)), workflow.NewSignal[string]("Order", "Remark")
	do(t, w, order.Start, "o", 0)
	do(t, w, note.WriteMethod, "o", "a")
	wantCheck(t, w, "Note has an unread value", reading(remark))
	deploy(t, w, reading(remark))
	w.Advance(time.Minute)
	wantRun(t, w, workflow.Blocked, "Note has an unread value")
	deploy(t, w, reading(remark.StoredAs("Note")))
	do(t, w, remark.WriteMethod, "o", "b")
	do(t, w, note.WriteMethod, "o", "c")
	w.Advance(time.Minute)
	wantRun(t, w, workflow.Succeeded, "abc")
}

func TestRenamedKindsBlockNothing(t *testing.T) {
	t.Parallel()
	program := func(suffix grains.Name) []*grains.Kind {
		put, child := grains.Write[int, int]("Purse"+suffix, "Put"), workflow.New[int, string]("Child"+suffix)
		queue := workflow.NewQueue[string, string]("Line" + suffix)
		return []*grains.Kind{
			order.Kind(func(w *workflow.Run, _ int) (string, error) {
				_, _ = workflow.Call(w, put, "p", 1)
				_ = workflow.Transact(w, "put", "p", func(txn *handles.Txn) { put.In(txn, "p", 1) })
				all, err := workflow.All(w, child.Go(w, "c", 0), queue.Go(w, "q", textJob{Request: "job", At: w.Now().Add(time.Minute)}))
				total, _ := workflow.Call(w.Scope("last"), put, "p", 0)
				return fmt.Sprint(all, total), err
			}),
			grains.New("Purse"+suffix, grains.OnWrite(put, func(a *account, _ *grains.Turn, n int) (int, error) { return a.add(n) })).StoredAs("Purse"),
			child.Kind(lines(sleeping(time.Minute))).StoredAs("Child"),
			queue.Kind(workflow.Limits{}, new(provider).attempt).StoredAs("Line"),
		}
	}
	w := grainstest.New(t, program("")...)
	do(t, w, order.Start, "o", 0)
	w.Settle()
	wantCheck(t, w, "", program("2")...)
	deploy(t, w, program("2")...)
	w.Advance(2 * time.Minute)
	wantRun(t, w, workflow.Succeeded, "[done job] 2")
}

func TestCheckOfARenamedWorkflow(t *testing.T) {
	t.Parallel()
	renamed := func(name grains.Name, timer string) *grains.Kind {
		return workflow.New[int, string](name).Kind(func(w *workflow.Run, _ int) (string, error) {
			return "", w.Sleep(timer, time.Hour)
		}).StoredAs("Order")
	}
	w := grainstest.New(t, renamed("Order", "pause"))
	do(t, w, order.Start, "o", 0)
	for _, next := range []grains.Name{"Purchase", "Purchase", "Sale"} {
		wantCheck(t, w, "", renamed(next, "pause"))
		wantCheck(t, w, "pause", renamed(next, "other"))
		deploy(t, w, renamed(next, "pause"))
	}
}

func TestRetryAfterItsKindWasRenamed(t *testing.T) {
	t.Parallel()
	program := func(name grains.Name, refusal error) []*grains.Kind {
		put := grains.Write[int, string](name, "Put")
		return []*grains.Kind{
			order.Kind(func(w *workflow.Run, _ int) (string, error) { return workflow.Call(w, put, "p", 1) }),
			grains.New(name, grains.OnWrite(put, func(*account, *grains.Turn, int) (string, error) { return "done", refusal })).StoredAs("Purse"),
		}
	}
	w := grainstest.New(t, program("Purse", workflow.TooLarge)...)
	do(t, w, order.Start, "o", 0)
	wantRun(t, w, workflow.Failed, "")
	deploy(t, w, program("Wallet", nil)...)
	do(t, w, order.Retry, "o", none{})
	wantRun(t, w, workflow.Succeeded, "done")
}

func TestDeploymentFreesARunFromWhatItRemoves(t *testing.T) {
	t.Parallel()
	for name, line := range map[string]func(*workflow.Run){
		"Flaky":    doing(flaky, 2),
		"Note":     func(w *workflow.Run) { _, _ = note.Wait(w, workflow.Forever) },
		"Chores":   func(w *workflow.Run) { _, _ = chores.Do(w, "main", textJob{}) },
		"Till.Pay": func(w *workflow.Run) { _, _ = workflow.Call(w, grains.Write[int, bool]("Till", "Pay"), "t", 0) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			program := func(c code) []*grains.Kind {
				broken := &provider{err: errors.New("gone")}
				return []*grains.Kind{accounts, tillOf(true, 0), chores.Kind(workflow.Limits{}, broken.attempt), newBank().orders(c, newOutage().part(t))}
			}
			w := grainstest.New(t, program(lines(line))...)
			do(t, w, order.Start, "o", 0)
			w.Settle()
			deploy(t, w, program(lines(removing(name)))...)
			w.Advance(24 * time.Hour)
			wantRun(t, w, workflow.Succeeded, "done")
			if stuck := w.Stuck(); len(stuck) > 0 {
				t.Errorf("the stuck messages are %v", stuck)
			}
		})
	}
}

func TestRetryConfirmsARemoval(t *testing.T) {
	t.Parallel()
	w := begun(t, lines(doing(flaky, 1), doing(charge, 1)), newOutage().part(t))
	deploy(t, w, accounts, ships(), newBank().orders(lines(removing("Flaky"), doing(charge, 1))).Drops("Flaky.task", "Flaky.result"))
	w.Advance(2 * time.Second)
	wantRun(t, w, workflow.Blocked, "Flaky had begun when it was removed")
	do(t, w, order.Retry, "o", none{})
	wantRun(t, w, workflow.Succeeded, "done")
}

// storing returns a program whose run holds a value in every place, and returns all of them. Its step Late fails
// unless there are upgrades.
func storing[V any](upgrades ...grains.ValueUpgrade[V]) []*grains.Kind {
	child := workflow.New[V, V]("Child").UpgradeRequest(upgrades...).UpgradeReply(upgrades...)
	early := workflow.NewStep[V, V]("Early").UpgradeRequest(upgrades...).UpgradeReply(upgrades...)
	late := workflow.NewStep[V, V]("Late").UpgradeRequest(upgrades...).UpgradeReply(upgrades...)
	offer, queue := workflow.NewSignal[V]("Order", "Offer").Upgrade(upgrades...), workflow.NewQueue[V, V]("Line")
	return []*grains.Kind{
		child.Kind(func(_ *workflow.Run, in V) (V, error) { return in, nil }),
		queue.KindFor(workflow.Limits{}, child),
		workflow.New[V, string]("Order").UpgradeRequest(upgrades...).Kind(func(w *workflow.Run, in V) (string, error) {
			before, _ := workflow.All(w, early.Go(w, in), child.Go(w, w.Key(), in), late.Go(w, in))
			after, err := workflow.All(w, offer.Go(w, workflow.Forever), queue.Go(w, "q", workflow.Job[V]{Request: in}))
			return fmt.Sprint(before, after), err
		}, workflow.OnSignal(offer),
			workflow.OnStep(early, func(_ *workflow.Attempt, in V) (V, error) { return in, nil }),
			workflow.OnStep(late, func(_ *workflow.Attempt, in V) (V, error) {
				if len(upgrades) == 0 {
					return in, errors.New("not yet")
				}
				return in, nil
			})),
	}
}

func TestUpgradesOfStoredValues(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, storing[quote]()...)
	do(t, w, workflow.New[quote, string]("Order").Start, "o", quote{1})
	do(t, w, workflow.NewSignal[quote]("Order", "Offer").WriteMethod, "o", quote{2})
	w.Settle()
	deploy(t, w, storing(grains.UpgradeValue(1, func(old quote) (renamedQuote, error) { return renamedQuote{10 * old.Cents}, nil }))...)
	do(t, w, workflow.New[renamedQuote, string]("Order").Start, "new", renamedQuote{10})
	do(t, w, workflow.NewSignal[renamedQuote]("Order", "Offer").WriteMethod, "new", renamedQuote{20})
	w.Advance(time.Minute)
	for _, key := range []string{"o", "new"} {
		if s := status(t, w, order, key); s.Result != "[{10} {10} {10}] [{20} {10}]" {
			t.Errorf("the run %s is %+v", key, s)
		}
	}
	if err := w.Deploy(storing[renamedQuote]()...); err == nil {
		t.Error("a program without the upgrades has started")
	}
}

func TestOptionsLeaveABuiltKindAlone(t *testing.T) {
	t.Parallel()
	f, step := workflow.New[int, string]("Order"), workflow.NewStep[int, string]("Print")
	signal := workflow.NewSignal[int]("Order", "Number")
	w := grainstest.New(t, f.Kind(func(w *workflow.Run, _ int) (string, error) {
		n, _ := signal.Wait(w, workflow.Forever)
		return step.Do(w, n)
	}, workflow.OnSignal(signal), workflow.OnStep(step, func(_ *workflow.Attempt, n int) (string, error) { return fmt.Sprint(n), nil })))
	do(t, w, f.Start, "o", 0)
	step.StoredAs("Old").With(workflow.Retries{Attempts: -1}).Interruptible().AnyRequest().
		UpgradeRequest(grains.RetireValue[int](1)).UpgradeReply(grains.RetireValue[string](1))
	signal.StoredAs("Old")
	do(t, w, signal.WriteMethod, "o", 7)
	w.Settle()
	f.UpgradeReply(grains.RetireValue[string](1))
	wantRun(t, w, workflow.Succeeded, "7")
}
