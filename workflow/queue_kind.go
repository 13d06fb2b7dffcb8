package workflow

import (
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"runtime"
	"sync"

	"github.com/quern-io/quern/grains"
)

// Kind serves the queue with a function. If that is nil, workers Take the jobs.
//
// Audience: generated code.
func (q Queue[Q, A]) Kind(l Limits, attempt func(*Attempt, Q) (A, error)) *grains.Kind {
	k := &queueKind{limits: l}
	if attempt != nil {
		k.function = attemptWith(attempt)
	}
	return q.bind(k)
}

// KindFor serves each job with one run of a workflow, whose key is the job's ID. The limits then apply to
// whole runs. l.Retries must be zero. Behind a [grains.Rule], an ID must have the tenant of the queue's key.
func (q Queue[Q, A]) KindFor(l Limits, f Workflow[Q, A]) *grains.Kind {
	queuesOfRuns.Store(q.name, none{})
	k := &queueKind{limits: l, workflow: f.name, toRun: f.types.requests.Wrap, fromRun: f.types.replies.Unwrap}
	q.Add = declareAdd[Q](q.name).Reaches(func(j Job[Q]) string { return j.ID }) // leaves the caller's declaration unchanged
	q.Add = q.Add.UpgradeRequest(q.addUpgrades...)
	return q.bind(k)
}

// queuesOfRuns has the names of the queues for which this process has called KindFor.
var queuesOfRuns sync.Map

// queueKind is what the queues of a kind share. Only its attempts change after Queue.bind.
type queueKind struct {
	queueTables

	name        grains.Name
	kind        *grains.Kind
	limits      Limits
	sameRequest func(stored, given json.RawMessage) bool
	requests    rawCodec
	attempts    attempts // of the jobs of runs, by the keys of the jobs
	// defaultTimeout is set if the program has not chosen limits.Retries.Timeout.
	defaultTimeout bool
	// atMostOnce is set by runOnce.
	atMostOnce bool
	// At most one of these is set. Otherwise, workers take the jobs.
	function attemptFunc
	workflow grains.Name
	// These add and remove the versions of the workflow's types. They are nil without a workflow.
	toRun   func(request json.RawMessage) json.RawMessage
	fromRun func(reply json.RawMessage) (json.RawMessage, error)

	tick    grains.WriteMethod[none, none]
	task    grains.Task[jobTask, jobEnding]
	fetch   grains.ReadMethod[string, json.RawMessage]
	stopped grains.ReadMethod[string, bool]
}

// rawCodec is a grains.Codec with its type erased.
type rawCodec interface {
	Wrap(plain json.RawMessage) json.RawMessage
	Accept(stored json.RawMessage, of *grains.Kind, name string) (json.RawMessage, error)
	Check(stored json.RawMessage) error
}

// accept returns the request of a job for its performer. After an error, the job must wait for another program.
func (k *queueKind) accept(stored json.RawMessage) (json.RawMessage, error) {
	return k.requests.Accept(stored, k.kind, requestValue)
}

func (k *queueKind) hasWorkers() bool { return k.function == nil && k.workflow == "" }

// runOnce applies Queue.AtMostOnce.
func (k *queueKind) runOnce() error {
	switch {
	case k.function == nil:
		return errors.New("only a queue with a function can run its jobs at most once")
	case k.limits.Retries.Attempts > 1:
		return fmt.Errorf("the jobs run at most once, so they cannot have %d attempts", k.limits.Retries.Attempts)
	}
	k.task, k.atMostOnce = k.task.AtMostOnce(), true
	k.limits.Retries.Attempts = 1
	return nil
}

// bind returns the kind. It has the same methods whoever performs the jobs, so that the attempts of the
// previous deployment can end.
func (q Queue[Q, A]) bind(k *queueKind) *grains.Kind {
	k.name = q.name
	k.requests = q.requests
	k.attempts.rounds = make(map[string]*attemptCount)
	k.sameRequest = func(stored, given json.RawMessage) bool { return q.sameRequest(k.kind, stored, given) }
	k.queueTables = newQueueTables(q.name)
	k.tick = grains.Write[none, none](q.name, "workflow_tick")
	k.task = grains.NewTask[jobTask, jobEnding](q.name, "Work").Supervised()
	k.fetch = grains.Read[string, json.RawMessage](q.name, "workflow_request")
	k.stopped = grains.Read[string, bool](q.name, "workflow_stopped")

	var unused, wrong error
	if k.workflow != "" && k.limits.Retries != (Retries{}) {
		unused = errors.New("a queue from KindFor cannot have Retries, because it never repeats a run; set the retries of the workflow's steps, or its Timeout")
	}
	if q.atMostOnce {
		unused = errors.Join(unused, k.runOnce())
	}
	k.defaultTimeout = k.limits.Retries.Timeout == 0
	k.limits.Retries, wrong = k.limits.Retries.WithDefaults()
	wrong = errors.Join(unused, wrong, k.checkLimit(k.limits.Total), k.checkLimit(k.limits.Group))
	if wrong != nil {
		_, file, line, _ := runtime.Caller(2) // has called Kind or KindFor
		if path.Base(file) == "quern_gen.go" {
			_, file, line, _ = runtime.Caller(3)
		}
		wrong = fmt.Errorf("the limits of the queue %s, at %s:%d: %w", q.name, path.Base(file), line, wrong)
	}
	index := grains.NewIndex[queueState, int64](q.name, "workflow_queue")
	k.kind = grains.New(q.name,
		queueMethod(k, q.Add, addJob[Q]),
		queueCommand(k, method[assignment](q.name, beginMethod), (*queueTurn).addForRun).Internal(),
		queueCommand(k, method[string](q.name, withdrawMethod), (*queueTurn).withdraw).Internal(),
		queueCommand(k, method[string](q.name, abandonMethod), (*queueTurn).abandon).Internal(),
		queueCommand(k, method[jobCheck](q.name, checkMethod), (*queueTurn).answerCheck).Internal(),
		queueCommand(k, k.tick, (*queueTurn).runTimers).Internal(),

		grains.OnWrite(q.Take, func(s *queueState, t *grains.Turn, in Take) ([]Lease[Q], error) { return takeJobs[Q](k, s, t, in) }),
		queueMethod(k, q.Extend, (*queueTurn).extend),
		queueCommand(k, q.Finish, finishLease[A]),

		grains.OnTask(k.task, k.attempt, queueEvent(k, (*queueTurn).taskEnded)),
		grains.Resumable(k.task, func(in jobTask) string { return in.Work }, k.isUnfinished),
		grains.OnRead(k.fetch, k.request).Internal(),
		grains.OnRead(k.stopped, k.isStopped).Internal(),
		queueCommand(k, method[rawDone](q.name, doneMethod), (*queueTurn).runEnded).Internal(),
		grains.OnAnyRefusal(queueEvent(k, (*queueTurn).returned)),

		queueCommand(k, q.Retry, (*queueTurn).retry),
		queueCommand(k, q.Drop, (*queueTurn).drop),
		queueCommand(k, q.Interrupt, (*queueTurn).interrupt),
		queueCommand(k, q.Pause, (*queueTurn).pause).Switch(),
		queueCommand(k, q.SetLimit, (*queueTurn).setLimit).Switch(),
		grains.OnRead(q.Stats, func(s *queueState, _ *grains.View, _ none) (Stats, error) { return s.Stats, nil }),
		grains.OnRead(q.Describe, k.describe),
		grains.OnRead(q.Pending, k.pending),
		grains.OnRead(q.Dead, func(_ *queueState, t *grains.View, after string) ([]DeadJob[Q], error) {
			return deadJobs(k, q.requests, t, after)
		}),

		grains.OnIndex(index, (*queueState).listing),
		grains.StoresWith[queueState](requestValue, q.requests),
	).Keeps(k.all()...).ListsBlocked(blockedJobs(index, q.Pending)).Invalid(wrong)
	return k.kind
}

// queueEvent returns a handler that makes a change, and then settles the queue.
func queueEvent[Q any](k *queueKind, change func(*queueTurn, Q) error) func(*queueState, *grains.Turn, Q) error {
	return func(s *queueState, t *grains.Turn, in Q) error {
		q := k.open(s, t)
		if err := change(q, in); err != nil {
			return err
		}
		q.settle()
		return nil
	}
}

// queueMethod binds a method to a handler that is like the result of queueEvent, but has a reply.
func queueMethod[Q, A any](k *queueKind, m grains.WriteMethod[Q, A], change func(*queueTurn, Q) (A, error)) grains.Part[queueState] {
	return grains.OnWrite(m, func(s *queueState, t *grains.Turn, in Q) (A, error) {
		q := k.open(s, t)
		out, err := change(q, in)
		if err == nil {
			q.settle()
		}
		return out, err
	})
}

// queueCommand is queueMethod for a method without a reply.
func queueCommand[Q any](k *queueKind, m grains.WriteMethod[Q, none], change func(*queueTurn, Q) error) grains.Part[queueState] {
	return queueMethod(k, m, func(q *queueTurn, in Q) (none, error) { return none{}, change(q, in) })
}
