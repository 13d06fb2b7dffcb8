package grains_test

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

type payroll struct {
	ResultIDs []string
	Problem   string
	After     time.Duration
}

var (
	payouts     = grains.NewTable[string, bool]("Payroll", "payouts")
	payOut      = grains.NewTask[string, int]("Payroll", "PayOut")
	startPayout = grains.Write[string, int]("Payroll", "Start")
	closePayout = grains.Write[string, int]("Payroll", "Close")
	showPayroll = grains.Read[int, payroll]("Payroll", "Show")
	payWage     = grains.Write[int, int]("Wage", "Pay")
)

// payrolls declares a kind whose task pays 100 to "once" and 1 to "afresh", and then fails.
func payrolls(attemptIDs *sync.Map) []*grains.Kind {
	return []*grains.Kind{
		grains.New("Wage", grains.OnWrite(payWage, func(sum *int, _ *grains.Turn, n int) (int, error) {
			*sum += n
			return *sum, nil
		})),
		grains.New("Payroll",
			grains.Resumable(payOut, strings.TrimSpace, func(_ *payroll, t *grains.View, work string) bool { return payouts.Has(t, work) }),
			grains.OnWrite(startPayout, func(_ *payroll, t *grains.Turn, work string) (int, error) {
				payouts.Put(t, work[:min(len(work), 10)], true)
				payOut.Start(t, work, grains.Attempts(1))
				return 0, nil
			}),
			grains.OnWrite(closePayout, func(_ *payroll, t *grains.Turn, work string) (int, error) {
				payouts.Delete(t, work)
				return 0, nil
			}),
			grains.OnTask(payOut, func(t *grains.TaskTurn, _ string) (int, error) {
				attemptIDs.Store(t.ID(), true)
				_, first := payWage.Call(t, t, "once", 100)
				_, second := payWage.Call(t, t.Afresh(), "afresh", 1)
				return 0, errors.Join(first, second, failure.New(failure.Overloaded, "the mail server is down").After(time.Hour))
			}, func(p *payroll, _ *grains.Turn, r grains.Result[string, int]) error {
				e, _ := errors.AsType[*failure.Error](r.Err)
				p.ResultIDs = append(p.ResultIDs, r.ID)
				p.Problem, p.After = e.Message, e.RetryAfter
				return nil
			}),
			grains.OnRead(showPayroll, func(p *payroll, _ *grains.View, _ int) (payroll, error) { return *p, nil }),
		).Keeps(payouts),
	}
}

func TestResumedWorkKeepsItsIDAndItsResults(t *testing.T) {
	t.Parallel()
	var attemptIDs sync.Map
	w := grainstest.New(t, payrolls(&attemptIDs)...)
	start := func(key, work string, wantOnce, wantAfresh int) {
		t.Helper()
		if _, err := startPayout.Call(t.Context(), w, key, work); err != nil {
			t.Fatal(err)
		}
		w.Settle()
		once, _ := payWage.Call(t.Context(), w, "once", 0)
		afresh, _ := payWage.Call(t.Context(), w, "afresh", 0)
		if once != wantOnce || afresh != wantAfresh {
			t.Fatalf("%d and %d were paid, want %d and %d", once, afresh, wantOnce, wantAfresh)
		}
	}
	const work = `a/"b":c`
	start("p", work, 100, 1)
	w.Advance(4 * 24 * time.Hour)
	w.Crash()
	start("p", work, 100, 2)
	p, _ := showPayroll.Call(t.Context(), w, "p", 0)
	if _, seen := attemptIDs.Load(p.ResultIDs[0]); !seen || p.ResultIDs[0] != p.ResultIDs[1] || p.After != time.Hour {
		t.Errorf("the results are %+v; an attempt had the first ID: %t", p, seen)
	}

	start("p", "other", 200, 3)
	start("q", work, 300, 4)
	start("p", " ", 400, 5) // it has no work
	start("p", " ", 500, 6)

	_, _ = closePayout.Call(t.Context(), w, "p", work)
	w.Advance(2 * 24 * time.Hour)
	start("p", work, 600, 7) // the result has expired
	start("p", "other", 600, 8)

	start("p", strings.Repeat("x", grains.MaxWorkName+1), 600, 8)
	if p, _ := showPayroll.Call(t.Context(), w, "p", 0); !strings.Contains(p.Problem, "too long: 513 bytes") {
		t.Errorf("a long name has led to %q", p.Problem)
	}
}

func TestAProgramWithoutTheTaskKeepsItsResults(t *testing.T) {
	t.Parallel()
	kinds := payrolls(new(sync.Map))
	w := grainstest.New(t, kinds...)
	_, _ = startPayout.Call(t.Context(), w, "p", "june")
	w.Settle()
	earlier := grains.New("Payroll", grains.OnRead(showPayroll, func(p *payroll, _ *grains.View, _ int) (payroll, error) { return *p, nil }))
	if err := w.Deploy(kinds[0], earlier.Keeps(payouts)); err != nil {
		t.Fatal(err)
	}
	w.Advance(3 * 24 * time.Hour)
	if err := w.Deploy(kinds...); err != nil {
		t.Fatal(err)
	}
	_, _ = startPayout.Call(t.Context(), w, "p", "june")
	w.Settle()
	if paid, err := payWage.Call(t.Context(), w, "once", 0); paid != 100 {
		t.Errorf("%d were paid: %v", paid, err)
	}
}

func TestOnlyABoundTaskIsResumable(t *testing.T) {
	t.Parallel()
	resumable := grains.Resumable(payOut, strings.TrimSpace, func(*int, *grains.View, string) bool { return true })
	wantInvalidKind(t, grains.New("Payroll", resumable), "has not bound that task")
	wantInvalidKind(t, grains.New("Payroll", grains.Resumable[int](payOut, nil, nil)), "is nil")
}
