package grains

import (
	"context"
	"fmt"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/cause/tag"
)

// Afresh returns an invoker for the writes that each attempt must make again, such as asking a rate limiter:
//
//	_, err := Take.Call(t, t.Afresh(), "mail", 1)
//
// A write through t itself runs once for the whole task, and later attempts get a replay of its reply or
// its refusal. A write through the invoker runs each time that it is made, unless it has its own idempotency
// key. It does not count in the order of the other writes, and later attempts may omit it. A read through the invoker
// always sees the present.
//
// Without its own idempotency key, a write stores no result if its method is [WriteMethod.Repeatable], or is an
// ordinary method of the task's own grain. So a task can stream its output cheaply.
func (t *TaskTurn) Afresh() handles.Invoker {
	return afresh{calls: &t.innerCalls, to: t.attempt.Invoker, from: t, task: t, run: fmt.Sprint(t.ownID(), ".", t.Attempt())}
}

// Afresh is like [TaskTurn.Afresh], for the writes that each run of the handler must make again.
func (t *SlowTurn) Afresh() handles.Invoker {
	return afresh{calls: &t.innerCalls, to: t.turn.Invoker(), from: t, run: t.turn.Unnamed().ID(t.turn.Cluster(), "", "")}
}

// afresh gives each write of a run an idempotency key that no other write has.
type afresh struct {
	calls *innerCalls
	to    handles.Invoker
	from  signer
	task  *TaskTurn // nil in a slow handler
	run   string    // no other run has it
}

// Invoke implements [handles.Invoker].
func (a afresh) Invoke(ctx context.Context, op *handles.Operation) error {
	var w *namedWrite
	if !op.Method.Write {
		w = &namedWrite{fresh: true}
	} else if op.Method.Kind != handles.KindLock {
		w = &namedWrite{idempotencyKey: fmt.Sprint(a.run, "+", a.calls.countFresh()), fresh: true, optional: true}
		if q, ok := op.Request.(*callRequest); ok && op.IdempotencyKey == "" {
			w.repeatable = q.of.repeatable
			w.keyless = !w.repeatable && a.task != nil && a.task.needsNoKey(q)
		}
	}
	return a.calls.invoke(ctx, a.to, a.from, op, w)
}

// needsNoKey reports whether a write through Afresh is as safe without an idempotency key. A node never resends a call without
// a key that may have been applied. With a key it would, if its connection to the owner breaks, so an attempt whose shard
// has moved uses keys. A handler that is slow or waits may be retried for other reasons.
func (t *TaskTurn) needsNoKey(q *callRequest) bool {
	if !t.attempt.MayOmitKeys.Load() || q.GetKey() != t.Key() || !t.machine.isNamed(q.of.kind) {
		return false
	}
	h := t.machine.find(q.of.name)
	return h != nil && h.slow == nil && !h.waits
}

// countFresh returns the number of the run's next write through afresh.
func (t *innerCalls) countFresh() int64 {
	t.naming.Lock()
	defer t.naming.Unlock()
	t.fresh++
	return t.fresh
}

// noteRefusal remembers that a write has been refused, and that later runs will get the same refusal.
func (t *innerCalls) noteRefusal(w *namedWrite, e *failure.Error) {
	name := string(e.Refusal())
	if name == "" {
		name = e.Reason.String()
	}
	t.naming.Lock()
	defer t.naming.Unlock()
	t.refusal = w.Group + " has refused a write with " + name
	t.last, t.lastWhy = w, e
}

// explainReplay adds to the error of a failed run that a retry will not get past a stored refusal. The
// refusal that the run itself receives never says so: it may become part of a later write, which must be the
// same in every run.
func (t *innerCalls) explainReplay(err error) error {
	e, ok := err.(*failure.Error)
	if !ok || e.Reason != failure.HandlerFailed {
		return err
	}
	explained, remark := *e, t.replayRemark()
	if remark == "" {
		explained.Message += t.intents.remark()
		return &explained
	}
	explained.Message += remark
	return tag.Replay.On(&explained)
}

// replayRemark returns the text that explainReplay adds, or "" if no write has been refused.
func (t *innerCalls) replayRemark() string {
	t.naming.Lock()
	defer t.naming.Unlock()
	if t.refusal == "" {
		return ""
	}
	return " (" + t.refusal + "; every retry gets a replay of that refusal; to ask again, make the call through t.Afresh())"
}
