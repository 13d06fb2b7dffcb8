package grains_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// newReportingErrands is like newErrands, with a task that reports its cancellation.
func newReportingErrands(t *testing.T) *errands {
	t.Helper()
	start := func(t *grains.Turn, in string) error {
		errand.ReportsCancellation().Start(t, in, grains.Named("x"))
		return nil
	}
	return newErrands(t, actors.Config{}, steps{
		"start":      func(t *grains.Turn) error { return start(t, "in") },
		"start deaf": func(t *grains.Turn) error { return start(t, "deaf") },
		"both":       func(t *grains.Turn) error { defer t.Cancel("x"); return start(t, "never") },
		"purge":      func(t *grains.Turn) error { t.Purge(); return nil },
		"tidy":       func(t *grains.Turn) error { t.Delete(); return nil },
	})
}

func TestCancellationIsReportedAfterTheAttempt(t *testing.T) {
	t.Parallel()
	for how, cancel := range map[string]func(*errands){
		"Cancel":  func(e *errands) { e.run("k", "cancel") },
		"twice":   func(e *errands) { e.run("k", "cancel", "cancel") },
		"dropped": func(e *errands) { _ = e.command(invoke.GrainDrop, "k") },
	} {
		for then, end := range map[string]func(*errands, *errandAttempt){
			"returns":   func(_ *errands, a *errandAttempt) { a.returns("late", nil) },
			"fails":     func(_ *errands, a *errandAttempt) { a.returns("", errBroken) },
			"abandoned": func(*errands, *errandAttempt) { bubble.Pass(2 * time.Second) },
			"crash":     func(e *errands, _ *errandAttempt) { e.crash(); bubble.Pass(2 * time.Second) },
		} {
			bubble.Subtest(t, how+" and "+then, func(t *testing.T) {
				e := newReportingErrands(t)
				e.run("k", "start deaf")
				a := e.wantAttempt(1)
				cancel(e)
				bubble.Pass(4 * time.Second)
				if !errors.Is(context.Cause(a), failure.Canceled) {
					t.Errorf("the context has the cause %v", context.Cause(a))
				}
				if _, err := act.Call(t.Context(), a, "k", "late"); !errors.Is(err, failure.FencedToken) {
					t.Errorf("the write of the canceled task got %v, want FENCED_TOKEN", err)
				}
				e.wantResults()
				end(e, a)
				e.wantResults("CANCELED")
				bubble.Pass(time.Minute)
				e.wantResults("CANCELED")
				e.wantNoAttempt()
				e.wantNoRecords()
			})
		}
	}
}

func TestCancellationIsReportedOnce(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		run  func(*errands)
		want []string
	}{
		"in the turn that starts it": {func(e *errands) { e.run("k", "both") }, []string{"CANCELED"}},
		"during a back-off": {func(e *errands) {
			e.run("k", "start")
			e.wantAttempt(1).returns("", errBroken)
			e.run("k", "cancel")
		}, []string{"CANCELED"}},
		"by its successor": {func(e *errands) {
			e.run("k", "start")
			e.wantAttempt(1)
			e.run("k", "start")
			e.wantAttempt(1).returns("out", nil)
		}, []string{"CANCELED", "out"}},
		"while its result waits": {func(e *errands) {
			e.onResult(func(*grains.Turn) error { return errBroken })
			e.run("k", "start")
			e.wantAttempt(1).returns("out", nil)
			e.run("k", "cancel", "cancel")
			e.onResult(nil)
		}, []string{"CANCELED"}},
		"by the handler of its result": {func(e *errands) {
			e.onResult(func(t *grains.Turn) error { t.Cancel("x"); return nil })
			e.run("k", "start")
			e.wantAttempt(1).returns("out", nil)
		}, []string{"out"}},
		"in a refused commit": {func(e *errands) {
			e.run("k", "start")
			a := e.wantAttempt(1)
			e.store.OnCommit(mustRefuse(e.t))
			_, _ = act.Call(e.t.Context(), e, "k", "cancel")
			e.store.OnCommit(nil)
			bubble.Pass(10 * time.Second)
			a.returns("out", nil)
		}, []string{"out"}},
		"by a deletion": {func(e *errands) { e.run("k", "start"); e.wantAttempt(1); e.run("k", "delete") }, nil},
		"by a purge":    {func(e *errands) { e.run("k", "start"); e.wantAttempt(1); e.run("k", "purge") }, nil},
		"before a deletion": {func(e *errands) {
			e.run("k", "start deaf")
			e.wantAttempt(1)
			e.run("k", "cancel", "tidy")
		}, nil},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			e := newReportingErrands(t)
			row.run(e)
			bubble.Pass(time.Minute)
			e.wantResults(row.want...)
			e.wantNoAttempt()
			e.wantNoRecords()
		})
	}
}
