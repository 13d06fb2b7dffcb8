package declared

import (
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/workflow"
)

func lending(loans *grains.Kind) []*grains.Kind {
	ratings := NewRatingsKind(workflow.Limits{Retries: workflow.Retries{Attempts: 7}})
	return []*grains.Kind{loans, ratings, newAuditKind(quiet), NewFeesKind(upTo100, workflow.Limits{}), NewAccountKind(quiet, upTo100)}
}

// TestMarksContinueAHandWrittenRun also renames a step and a signal, and upgrades the request.
func TestMarksContinueAHandWrittenRun(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	old := workflow.New[int32, int64]("Loan")
	check := workflow.NewStep[struct{}, struct{}]("Check")
	sign := workflow.NewSignal[string]("Loan", "Sign")
	code := func(w *workflow.Run, _ int32) (int64, error) {
		_, unchecked := check.Do(w, struct{}{})
		_, unsigned := sign.Wait(w, time.Hour)
		return 0, errors.Join(unchecked, unsigned)
	}
	pass := func(*workflow.Attempt, struct{}) (struct{}, error) { return struct{}{}, nil }
	w := grainstest.New(t, lending(old.Kind(code, workflow.OnStep(check, pass), workflow.OnSignal(sign)))...)
	_, err := old.Start.Call(ctx, w, "ann", 3)
	must(t, err)
	w.Advance(time.Minute)

	must(t, w.Deploy(lending(NewLoanKind(func() error { return declined }))...))
	loan, ratings := LoanAt(w, "ann"), RatingsAt(w, "main")
	_, unapproved := loan.Approve(ctx, "bob")
	_, uncollected := loan.Collect(ctx)
	w.Advance(time.Minute)
	leases, err := ratings.Take(ctx, workflow.Take{})
	if err := errors.Join(unapproved, uncollected, err); err != nil || len(leases) != 1 || leases[0].Request != "bob" {
		t.Fatalf("got %+v, %v", leases, err)
	}
	info, err := ratings.Describe(ctx)
	if r := info.Limits.Retries; err != nil || r.Timeout != time.Hour || r.Attempts != 7 {
		t.Errorf("got %+v, %v; want the mark's timeout and the constructor's attempts", r, err)
	}
	must(t, ratings.Finish(ctx, workflow.Outcome[int64]{Token: leases[0].Token, Reply: 5}))
	w.Advance(time.Minute)
	if status, err := loan.Status(ctx); err != nil || status.Result != 300 {
		t.Errorf("got %+v, %v", status, err)
	}
}

func TestTheRetriesOfAStep(t *testing.T) {
	t.Parallel()
	attempts := 0
	w := grainstest.New(t, newAuditKind(func() error {
		attempts++
		return errors.New("no answer")
	}))
	_, err := auditAt(w, "a").Start(t.Context())
	must(t, err)
	w.Advance(time.Hour)
	if attempts != 2 || auditAt(w, "a").Wait(t.Context()) == nil {
		t.Errorf("got %d attempts; want a failure after 2", attempts)
	}
}
