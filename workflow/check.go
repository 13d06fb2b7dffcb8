package workflow

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// engines maps each result of Workflow.Kind to its engine.
var engines sync.Map

// Check evaluates the unfinished runs of a cluster with the code of kind, which must be a result of
// [Workflow.Kind]. It changes nothing, and returns the Status.Problem of each key that would be blocked.
func Check(ctx context.Context, to handles.Invoker, kind *grains.Kind) (map[string]string, error) {
	stored, _ := engines.Load(kind)
	e, ok := stored.(*engine)
	if !ok {
		return nil, failure.New(failure.InvalidField, "the kind is not a workflow")
	}
	problems := make(map[string]string)
	for _, phase := range []Phase{Blocked, Running, Blocked} { // a run may change its phase meanwhile
		for run, err := range runsIn(ctx, to, e.name, phase) {
			if err != nil {
				return nil, err
			}
			problem, err := e.check(ctx, to, run.Key, run.State.ID)
			if err != nil {
				return nil, fmt.Errorf("cannot check %s/%s: %w", e.name, run.Key, err)
			}
			if problem != "" {
				problems[run.Key] = clip(problem)
			}
		}
	}
	return problems, nil
}

// check evaluates a run as it was when its first page was read.
func (e *engine) check(ctx context.Context, to handles.Invoker, key, id string) (problem string, err error) {
	var first, next page
	records := make(map[string]record)
	for after := ""; ; after = next.Rows[len(next.Rows)-1].Path {
		next, err = e.pages.Call(ctx, to, key, pageRequest{Run: id, After: after})
		switch {
		case errors.Is(err, NotFound) || next.Phase.Final():
			return "", nil
		case err != nil:
			return "", err
		case after == "":
			first = next
		case next.Round != first.Round || next.Retries != first.Retries: // records have been removed
			return e.check(ctx, to, key, id)
		}
		for _, one := range next.Rows {
			r := one.Record
			if r.End > first.Seq {
				r.End, r.Result = 0, nil
				r.Fault = nil
			}
			if r.Start <= first.Seq {
				records[one.Path] = r
			}
		}
		if !next.More {
			break
		}
	}
	x := e.newExecution(key, first.Canceled, records)
	x.evaluate(time.Now().UnixMilli(), first.Seq)
	return x.problem, nil
}

// pageRequest asks for the records after a path. They disclose more than History, such as the request. So the
// caller proves with the run's ID that it may read the state anyway.
type pageRequest struct{ Run, After string }

type page struct {
	Phase               Phase
	Round, Retries, Seq int
	Canceled, More      bool
	Rows                []row
}

func (e *engine) page(s *state, t *grains.View, q pageRequest) (page, error) {
	const pageRecords = 500
	if s.Phase == "" || subtle.ConstantTimeCompare([]byte(q.Run), []byte(s.ID)) != 1 {
		return page{}, NotFound.Refuse("there is no run with that ID")
	}
	rows, err := e.rows(t, q.After, pageRecords, func(*record) bool { return true })
	p := page{Phase: s.Phase, Round: s.Round, Retries: s.Retries, Seq: s.Seq, Canceled: s.Cancel != nil, Rows: rows}
	p.More = len(rows) > 0 && (q.After != "" || len(rows) < e.records.Len(t))
	return p, err
}

// audit returns an error for each blocked run, at the end of a test.
func (e *engine) audit(ctx context.Context, to handles.Invoker) error {
	var blocked []error
	for run, err := range runsIn(ctx, to, e.name, Blocked) {
		if err != nil {
			return err
		}
		blocked = append(blocked, fmt.Errorf("the run %s/%s is blocked: %s", e.name, run.Key, run.State.Problem))
	}
	return errors.Join(blocked...)
}
