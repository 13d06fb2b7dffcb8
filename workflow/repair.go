package workflow

import (
	"cmp"
	"log/slog"
	"maps"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// maxErasedJobs is the number of jobs and children that a purge can withdraw. It cancels scheduled messages, so
// these count toward the limit on pending messages.
const maxErasedJobs = 500

// logRepair adds a client's call to the audit trail. A handler cannot know whether its turn will be committed.
func logRepair(t *grains.Turn, command string, about ...slog.Attr) {
	if by := t.Caller(); by.Kind == "" {
		head := []slog.Attr{slog.String("command", command), slog.String("user", cmp.Or(by.User, "anonymous")), slog.String("result", "started")}
		t.Log().LogAttrs(t.TraceContext(), slog.LevelInfo, "audit", append(head, about...)...)
	}
}

func (r *turn) errNoRun() error { return NotFound.Refuse("%s/%s has no run", r.name, r.t.Key()) }

func (r *turn) cancel(reason string) (Phase, error) {
	if r.Phase == "" {
		return "", r.errNoRun()
	}
	if !r.Phase.Final() && r.Cancel == nil {
		r.Cancel = &Fault{Refusal: string(Canceled), Message: clip(reason)}
		r.resume(nil)
		logRepair(r.t, "workflow-cancel")
	}
	r.surveyNow()
	return r.Phase, nil
}

func (r *turn) abort(reason string) (Phase, error) {
	if r.Phase == "" {
		return "", r.errNoRun()
	}
	if !r.Phase.Final() {
		r.stopAll(grains.After(0))
		r.end(Stopped, nil, &Fault{Refusal: string(Canceled), Message: clip(reason)})
		logRepair(r.t, "workflow-abort")
	}
	return r.Phase, nil
}

// stopAll stops the operations in flight, and returns the number of jobs and children among them. Their
// records stay pending, because their outcomes are unknown.
func (r *turn) stopAll(options ...grains.SendOption) (delegated int) {
	r.takeCached().discard()
	for path, op := range r.records.All(r.t) {
		if op.inFlight() {
			r.stop(path, &op, abandonMethod, options...)
		}
		if op.inFlight() && op.isDelegated() {
			delegated++
		}
	}
	return delegated
}

func (r *turn) erase(none) error {
	if r.isUnfinished() && r.stopAll() > maxErasedJobs {
		return Full.Refuse("the run has more than %d pending jobs and children; abort it first", maxErasedJobs)
	}
	// Even an ended run tells its parent, because the purge drops a Done that is waiting to be sent again.
	r.Parent.send(r.t, nil, &Fault{Refusal: string(Canceled), Message: "the run was erased"})
	r.t.Purge()
	logRepair(r.t, "workflow-erase")
	return nil
}

func (r *turn) retry(none) (Phase, error) {
	restarts := func(op *record) bool { return op.Lost }
	switch {
	case r.Phase == "":
		return "", r.errNoRun()
	case r.Phase.Final() && !r.mayRetry():
		return "", Ended.Refuse("only a run that has failed by itself can be retried")
	case r.Phase == Failed && r.Parent != nil:
		return "", Ended.Refuse("%s/%s has the result of the run; retry that run, or its dead job", r.Parent.Kind, r.Parent.Key)
	case r.Phase == Failed && !r.reopen():
		return "", Ended.Refuse("the run has not failed because of its last operations, or has done more since")
	case r.Phase == Running:
		restarts = func(op *record) bool { return op.Lost || op.isTask() }
	case r.UndoFailed:
		r.reopen()
	}
	r.resume(restarts)
	r.surveyNow()
	logRepair(r.t, "workflow-retry")
	return r.Phase, nil
}

// resume replays the run, even if it has failed. The reminder that would have deleted it only wakes it.
func (r *turn) resume(restarts func(*record) bool) {
	r.Fault, r.restarts = nil, restarts
	r.takeCached().discard()
	r.advance(nil)
}

// surveyNow lets the run notice at once what it has lost.
func (r *turn) surveyNow() {
	if r.isUnfinished() {
		r.surveyAfter(0)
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
			r.put(path, record{Type: one.Type, Kind: one.Kind, Key: one.Key, Start: one.Start, Try: one.Try + 1, Unsent: true})
		}
	}
	for path, one := range records {
		if !one.isOperation() && one.End > earliest {
			r.records.Delete(r.t, path)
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
	default:
		return r.Type == typeStep || r.Type == typeJob
	}
}
