package workflow_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/workflow"
)

// lines returns a function that runs the given parts of a function one after another.
func lines(all ...func(*workflow.Run)) code {
	return func(w *workflow.Run, _ int) (string, error) {
		for _, line := range all {
			line(w)
		}
		return "done", nil
	}
}

func doing[Q, A any](s workflow.Step[Q, A], in Q, scopes ...string) func(*workflow.Run) {
	return func(w *workflow.Run) {
		for _, scope := range scopes {
			w = w.Scope(scope)
		}
		_, _ = s.Do(w, in)
	}
}

func sleeping(d time.Duration) func(*workflow.Run) {
	return func(w *workflow.Run) { _ = w.Sleep("wait", d) }
}

func removing(name string) func(*workflow.Run) { return func(w *workflow.Run) { w.Removed(name) } }

func guarded(line func(*workflow.Run)) func(*workflow.Run) {
	return func(w *workflow.Run) {
		if w.Since("change") {
			line(w)
		}
	}
}

func branching(all ...func(*workflow.Run)) func(*workflow.Run) {
	return func(w *workflow.Run) {
		_, _ = workflow.Go(w, "side", func(w *workflow.Run) (string, error) { return lines(all...)(w, 0) }).Wait(w)
	}
}

// TestDeployments deploys another function while a run sleeps after its steps.
func TestDeployments(t *testing.T) {
	t.Parallel()
	first, second, wait := doing(double, 5), doing(charge, 5), sleeping(time.Hour)
	side, fee := branching(doing(double, 1)), doing(charge, 1, "fee")
	v1 := lines(first, side, second, wait)
	for name, c := range map[string]struct {
		v2      code
		problem string
		charges int
	}{
		"a later step":            {lines(first, side, second, wait, fee), "", 2},
		"a later guarded step":    {lines(first, side, second, wait, guarded(fee)), "", 2},
		"another duration":        {lines(first, side, second, sleeping(1000*time.Hour)), "", 1},
		"swapped steps":           {lines(second, side, first, wait), "", 1},
		"an inserted step":        {lines(fee, first, side, second, wait), "does not reach Double", 1},
		"a guarded step":          {lines(guarded(fee), first, side, second, wait), "", 1},
		"a step in a branch":      {lines(first, branching(doing(double, 1), fee), second, wait), "does not reach side/$end", 1},
		"a guard in a branch":     {lines(first, branching(doing(double, 1), guarded(fee)), second, wait), "", 1},
		"a removed step":          {lines(side, second, wait), "does not reach Double", 1},
		"a renamed step":          {lines(first, side, doing(charge, 5, "card"), wait), "does not reach Charge", 1},
		"a declared removal":      {lines(removing("Double"), removing("side"), second, wait), "", 1},
		"a removed pending timer": {lines(first, side, second, removing("wait")), "", 1},
		"another request":         {lines(doing(double, 6), side, second, wait), "Double was recorded with another request", 1},
		"any request":             {lines(doing(double.AnyRequest(), 6), side, second, wait), "", 1},
		"another type of operation": {
			lines(func(w *workflow.Run) { _ = w.Sleep("Double", 0) }), "Double was recorded as a step, but is now a sleep", 1,
		},
		"another result": {lines(doing(workflow.NewStep[int, []string]("Double"), 5)), "the result of Double cannot be read", 1},
		"a panic":        {func(*workflow.Run, int) (string, error) { panic("bug") }, "the function panicked: bug", 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBank()
			w := grainstest.New(t, b.orders(v1))
			do(t, w, order.Start, "o", 5)
			w.Settle()
			found, err := workflow.Check(t.Context(), w, b.orders(c.v2))
			if err != nil || (found["o"] == "") != (c.problem == "") {
				t.Errorf("Check returned %v, %v", found, err)
			}
			deploy(t, w, b.orders(c.v2))
			w.Advance(2 * time.Hour)
			if c.problem != "" {
				wantRun(t, w, workflow.Blocked, c.problem)
				deploy(t, w, b.orders(v1))
				w.Advance(time.Minute)
			}
			wantRun(t, w, workflow.Succeeded, "done")
			if charges, _ := b.counts(); charges != c.charges {
				t.Errorf("%d charges, want %d", charges, c.charges)
			}
		})
	}
}

func deploy(t *testing.T, w *grainstest.World, kinds ...*grains.Kind) {
	t.Helper()
	if err := w.Deploy(kinds...); err != nil {
		t.Fatal(err)
	}
}

func TestSinceKeepsItsAnswer(t *testing.T) {
	t.Parallel()
	b := newBank()
	w := grainstest.New(t, b.orders(lines(sleeping(time.Hour))))
	do(t, w, order.Start, "old", 0)
	deploy(t, w, b.orders(func(w *workflow.Run, _ int) (string, error) {
		before := w.Since("change")
		err := w.Sleep("wait", time.Hour)
		return fmt.Sprint(before, w.Since("change"), w.Since("later")), err
	}))
	do(t, w, order.Start, "new", 0)
	w.Advance(time.Hour)
	for key, want := range map[string]string{"old": "false false true", "new": "true true true"} {
		if got := status(t, w, order, key); got.Result != want {
			t.Errorf("the run %s is %+v, want %s", key, got, want)
		}
	}
}

func TestRemovedKeepsTheTime(t *testing.T) {
	t.Parallel()
	stamp := func(w *workflow.Run) { _, _ = double.Do(w, int(w.Now().Unix())) }
	pause := func(w *workflow.Run) { _ = w.Sleep("pause", time.Minute) }
	w := begun(t, lines(pause, stamp, sleeping(time.Hour)))
	w.Advance(time.Minute)
	deploy(t, w, accounts, ships(), newBank().orders(lines(removing("pause"), stamp, sleeping(time.Hour))))
	w.Advance(time.Hour)
	wantRun(t, w, workflow.Succeeded, "done")
}

func TestBlockedRunKeepsWhatArrives(t *testing.T) {
	t.Parallel()
	v1 := func(w *workflow.Run, _ int) (string, error) {
		child := ship.Go(w, "s", "box")
		first, _ := note.Wait(w.Scope(1), workflow.Forever)
		second, _ := note.Wait(w.Scope(2), workflow.Forever)
		sent, err := child.Wait(w)
		return first + second + sent, err
	}
	w := begun(t, v1)
	deploy(t, w, accounts, ships(), newBank().orders(lines(doing(charge, 1))))
	do(t, w, note.WriteMethod, "o", "a ")
	do(t, w, note.WriteMethod, "o", "big ")
	w.Advance(25 * time.Hour)
	wantRun(t, w, workflow.Blocked, "does not reach Ship")
	if got := history(t, w, order, "o"); len(got) != 2 {
		t.Errorf("the blocked run has the records %+v", got)
	}
	deploy(t, w, accounts, ships(), newBank().orders(v1))
	do(t, w, order.Retry, "o", none{})
	wantRun(t, w, workflow.Succeeded, "a big box sent")
}

type (
	quote        struct{ Cents int }
	renamedQuote struct{ Amount int }
	widerQuote   struct {
		Currency string
		Cents    int
	}
)

// quoting returns a kind that uses one type in a place, and an int in all others.
func quoting[In, Out, Request, Result, Value any]() *grains.Kind {
	step := workflow.NewStep[Request, Result]("Quote")
	return workflow.New[In, Out]("Order").Kind(func(w *workflow.Run, _ In) (out Out, _ error) { return out, w.Sleep("wait", time.Hour) },
		workflow.OnStep(step, func(*workflow.Attempt, Request) (out Result, _ error) { return out, nil }),
		workflow.OnSignal(workflow.NewSignal[Value]("Order", "Offer")))
}

func TestChangedTypesAreRefused(t *testing.T) {
	t.Parallel()
	type q = quote
	w := grainstest.New(t, quoting[q, q, q, q, q]())
	do(t, w, workflow.New[q, q]("Order").Start, "o", q{250})
	for place, kind := range map[string]*grains.Kind{
		"request":       quoting[renamedQuote, q, q, q, q](),
		"result":        quoting[q, renamedQuote, q, q, q](),
		"request_Quote": quoting[q, q, renamedQuote, q, q](),
		"result_Quote":  quoting[q, q, q, renamedQuote, q](),
		"signal_Offer":  quoting[q, q, q, q, renamedQuote](),
	} {
		if err := w.Deploy(kind); err == nil || !strings.Contains(err.Error(), place+".value.Cents") {
			t.Errorf("a renamed field in %s: got %v", place, err)
		}
	}
	deploy(t, w, quoting[widerQuote, widerQuote, widerQuote, widerQuote, widerQuote]())
}

// asking returns the kinds of a run that passes a request to a step, a call, a transaction and a child.
func asking[Q, A any](in Q, reply A) []*grains.Kind {
	step, child, call := workflow.NewStep[Q, int]("Ask"), workflow.New[Q, A]("Child"), grains.Write[Q, int]("Desk", "Ask")
	return []*grains.Kind{
		grains.New("Desk", grains.OnWrite(call, func(*account, *grains.Turn, Q) (int, error) { return 1, nil })),
		child.Kind(func(*workflow.Run, Q) (A, error) { return reply, nil }, workflow.Keep(time.Second)),
		order.Kind(func(w *workflow.Run, _ int) (string, error) {
			_, _ = step.Do(w, in)
			_, _ = workflow.Call(w, call, "d", in)
			_ = workflow.Transact(w, "both", "d", func(txn *handles.Txn) { call.In(txn, "d", in) })
			out, _ := child.Do(w, "c", in)
			return fmt.Sprint(out), w.Sleep("wait", time.Hour)
		}, workflow.OnStep(step, func(*workflow.Attempt, Q) (int, error) { return 1, nil })),
	}
}

func TestAddedFieldBlocksNothing(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, asking(quote{250}, quote{7})...)
	do(t, w, order.Start, "o", 0)
	w.Settle()
	deploy(t, w, asking(widerQuote{Cents: 250}, widerQuote{})...)
	w.Advance(time.Hour)
	wantRun(t, w, workflow.Succeeded, "{ 7}")
}

func TestRenamedResultOfAnExpiredChildBlocks(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, asking(1, quote{7})...)
	do(t, w, order.Start, "o", 0)
	w.Advance(time.Minute)
	deploy(t, w, asking(1, renamedQuote{})...)
	w.Advance(time.Hour)
	wantRun(t, w, workflow.Blocked, "the result of Child cannot be read")
	do(t, w, order.Abort, "o", "")
}

// invokerFunc is a function that implements handles.Invoker.
type invokerFunc func(context.Context, *handles.Operation) error

func (f invokerFunc) Invoke(ctx context.Context, op *handles.Operation) error { return f(ctx, op) }

// TestCheckFindsARunThatChangesItsPhase lets a run leave its phase before each query.
func TestCheckFindsARunThatChangesItsPhase(t *testing.T) {
	t.Parallel()
	var broken atomic.Bool
	w := begun(t, func(w *workflow.Run, _ int) (string, error) {
		if broken.Load() {
			panic("bug")
		}
		return "", w.Sleep("wait", time.Hour)
	})
	queries := 0
	evasive := invokerFunc(func(ctx context.Context, op *handles.Operation) error {
		if op.Method != invoke.GrainRead {
			broken.Store(queries%2 == 1)
			queries++
			do(t, w, order.Retry, "o", none{})
		}
		return w.Invoke(ctx, op)
	})
	if found, err := workflow.Check(t.Context(), evasive, newBank().orders(lines())); err != nil || found["o"] == "" {
		t.Errorf("Check returned %v, %v", found, err)
	}
	do(t, w, order.Abort, "o", "")
}

// TestCheckReadsPages checks a run that is too large for one reply, and that goes on between the pages.
func TestCheckReadsPages(t *testing.T) {
	t.Parallel()
	upTo := func(first int) code {
		return func(w *workflow.Run, _ int) (string, error) {
			for i := first; i < 10; i++ {
				_, _ = note.Wait(w.Scope(fmt.Sprint("first", i)), workflow.Forever)
				_, _ = double.Do(w.Scope(fmt.Sprint("then", i)), i)
			}
			return "", order.Again(0)
		}
	}
	w := begun(t, upTo(0))
	large := strings.Repeat("x", 200<<10)
	for range 4 {
		do(t, w, note.WriteMethod, "o", large)
	}
	w.Settle()
	if found, err := workflow.Check(t.Context(), w, newBank().orders(upTo(1))); err != nil || !strings.Contains(found["o"], "first0") {
		t.Errorf("with other code, Check returned %v, %v", found, err)
	}
	for _, notes := range []int{2, 4} { // the run goes on after the first page, and then it begins again
		reads := 0
		busy := invokerFunc(func(ctx context.Context, op *handles.Operation) error {
			if op.Method == invoke.GrainRead {
				reads++
			}
			for ; reads == 2 && notes > 0; notes-- {
				do(t, w, note.WriteMethod, "o", "")
				w.Settle()
			}
			return w.Invoke(ctx, op)
		})
		if found, err := workflow.Check(t.Context(), busy, newBank().orders(upTo(0))); err != nil || len(found) > 0 || reads < 3 {
			t.Errorf("Check returned %v, %v after %d reads", found, err, reads)
		}
	}
	if _, err := workflow.Check(t.Context(), w, accounts); !errors.Is(err, failure.InvalidField) {
		t.Errorf("for another kind, Check returned %v", err)
	}
}
