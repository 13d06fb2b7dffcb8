package workflow

import (
	"cmp"
	"log/slog"
	"maps"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// logRepair adds a client's call to the audit trail. A handler cannot know whether its turn will be committed.
func logRepair(t *grains.Turn, command string, about ...slog.Attr) {
	if by := t.Caller(); by.Kind == "" {
		head := []slog.Attr{slog.String("command", command), slog.String("user", cmp.Or(by.User, "anonymous")), slog.String("result", "started")}
		t.Log().LogAttrs(t.TraceContext(), slog.LevelInfo, "audit", append(head, about...)...)
	}
}

func (r *turn) errNoRun() error { return NotFound.Refuse("%s/%s has no run", r.name, r.t.Key()) }

func (r *turn) cancel(reason string) (Phase, error) {
	if r.phase() == "" {
		return "", r.errNoRun()
	}
	if r.isRequeued() || (!r.Phase.Final() && r.Cancel == nil) {
		r.Cancel = &Fault{Refusal: string(Canceled), Message: clip(reason)}
		if r.isUnfinished() {
			r.resume()
		} else {
			r.halt(r.Cancel)
		}
		logRepair(r.t, "workflow-cancel")
	}
	r.reconcileNow()
	return r.Phase, nil
}

func (r *turn) abort(reason string) (Phase, error) {
	if r.phase() == "" {
		return "", r.errNoRun()
	}
	if !r.Phase.Final() || r.isRequeued() {
		r.halt(&Fault{Refusal: string(Canceled), Message: clip(reason)})
		logRepair(r.t, "workflow-abort")
	}
	return r.Phase, nil
}

// halt ends a run that has not ended, and stops its operations. Their records stay pending, because their outcomes
// are unknown.
func (r *turn) halt(why *Fault) {
	if r.phase() == Queued {
		r.Parent = new(*r.Queued)
	}
	r.takeCached().discard()
	for path, op := range r.records.All(r.t) {
		if op.inFlight() {
			r.stop(path, &op, abandonMethod, grains.After(0))
		}
	}
	r.t.Cancel(orphansTask)
	r.putAllBack()
	r.end(Stopped, nil, why)
}

func (r *turn) retry(none) (Phase, error) {
	switch {
	case r.phase() == Queued:
		r.reconcileAfter(0)
		return Queued, nil
	case r.Phase == "":
		return "", r.errNoRun()
	case r.Phase.Final() && !r.mayRetry():
		return "", Ended.Refuse("only a run that has failed by itself can be retried")
	case r.Phase == Failed && r.Parent != nil:
		return "", Ended.Refuse("%s/%s has the result of the run; retry that run, or its dead job", r.Parent.Kind, r.Parent.Key)
	case r.Phase == Failed && !r.reopen():
		return "", Ended.Refuse("the run has not failed because of its last operations, or has done more since")
	case r.UndoFailed:
		r.reopen()
	}
	r.retried, r.Restart = true, true
	r.resume()
	r.reconcileNow()
	logRepair(r.t, "workflow-retry")
	return r.Phase, nil
}

// resume replays the run, even if it has failed. The reminder that would have deleted it only wakes it.
func (r *turn) resume() {
	if r.Phase == Failed {
		r.startClock()
	}
	r.Fault = nil
	r.takeCached().discard()
	r.advance(nil)
}

// reconcileNow lets the run notice at once what it has lost.
func (r *turn) reconcileNow() {
	if r.isUnfinished() {
		r.reconcileAfter(0)
	}
}

// reopen makes the failed operations pending again on which nothing depends, because the run has neither begun
// nor canceled anything since they ended. It reports whether there are any. In a blocked run, it considers only
// those of undo functions.
func (r *turn) reopen() bool {
	records := maps.Collect(r.records.All(r.t))
	acted := 0
	for _, one := range records {
		switch {
		case one.Canceled || one.Type == markCancel:
			acted = max(acted, one.End)
		case one.isOperation():
			acted = max(acted, one.Start)
		}
	}
	earliest := r.Seq + 1
	for path, one := range records {
		if one.End >= acted && one.isRepeatable() && isUndo(path) == r.UndoFailed {
			earliest = min(earliest, one.End)
			r.put(path, record{Type: one.Type, Kind: one.Kind, Key: one.Key, Start: one.Start, Try: one.Try + 1, Repeats: one.Repeats, Ran: one.Ran, InTenant: one.InTenant, Unsent: true})
		}
	}
	for path, one := range records {
		if !one.isOperation() && one.End > earliest {
			r.records.Delete(r.t, path)
		}
		if one.Returned >= earliest { // the function may read the value after all
			r.put(path, record{Type: one.Type, Kind: one.Kind, Start: one.Start, Unsent: true})
		}
	}
	r.Retries++
	return earliest <= r.Seq
}

// isRepeatable reports whether an operation has failed, and may run again. A call is made again, so it must
// certainly have had no effect.
func (r *record) isRepeatable() bool {
	switch {
	case r.Fault == nil || r.Canceled:
		return false
	case r.Type == typeCall:
		return r.Fault.Refusal != "" || r.Fault.Reason == failure.ConditionFailed.String()
	case r.Type == typeChild: // one that was stopped or erased must not come back
		return r.Fault.Refusal != string(Canceled)
	case r.Type == typeJob: // a dropped job may come back, and a stopped run answers for itself
		return r.Fault.Refusal != string(Canceled) || r.Fault.Message != erasedMessage
	default:
		return r.Type == typeStep
	}
}
