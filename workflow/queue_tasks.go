package workflow

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// This file performs jobs with a function of the program. Each attempt is one task.

// The tasks of a queue must stay within the limits on a grain's waiting messages, and leave room for its Dones.
const (
	jobTasks       = 500
	jobTasksBytes  = 768 << 10
	jobTaskBytes   = 256 // about the size of a task without its variable parts
	jobRepeatBytes = 16
	jobInlineBytes = 512 // an attempt reads a larger request from the queue
)

// jobTask is the request of a task.
type jobTask struct {
	Work    string // the job's key and ID, with a space between them
	Token   string
	Number  int
	Request json.RawMessage `json:",omitempty"`
	// Kind and Key name the run that has added the job. It can retry the job after the queue has forgotten it.
	Kind grains.Name `json:",omitempty"`
	Key  string      `json:",omitempty"`

	Interruptible bool      `json:",omitempty"`
	Deadline      int64     `json:",omitempty"`
	Repeats       []string  `json:",omitempty"`
	Rates         *jobRates `json:",omitempty"` // nil unless the job's starts are limited

	// Probe is set instead of all other fields; see awaitProbe.
	Probe bool `json:",omitempty"`
}

// jobEnding is the reply of a task.
type jobEnding struct {
	ending

	Skipped bool `json:",omitempty"` // the function was not called, so there was no attempt
	Held    bool `json:",omitempty"` // the task was skipped only because it began at the wrong time
	Resumed bool `json:",omitempty"` // the skipped task had been interrupted, possibly after calling the function
}

var errHeld = errors.New("the node has held the attempt back")

func skipped(t *grains.TaskTurn, why error) jobEnding {
	t.MarkSkipped()
	return jobEnding{Fault: faultOf(why), Skipped: true, Held: errors.Is(why, errHeld), Resumed: t.Attempt() > 1}
}

func (q *queueTurn) tasksAreFull(running int) bool {
	return q.function != nil && (running >= jobTasks || q.s.Load >= jobTasksBytes)
}

// perform starts the jobs that may start, unless workers take them.
func (q *queueTurn) perform() {
	if q.hasWorkers() {
		return
	}
	for j := q.next(); j != nil; j = q.next() {
		body, _ := q.bodies.Get(q.t, j.ID)
		q.start(j, j.newToken())
		switch {
		case q.function != nil:
			q.startTask(j, body)
		case q.ratesOf(j) != nil:
			q.pingRun(j)
		default:
			q.startRun(j, body)
		}
	}
}

func (q *queueTurn) startTask(j *jobState, body jobBody) {
	in := jobTask{Work: j.Key + " " + j.ID, Token: j.Token, Number: j.Attempt, Deadline: j.Deadline, Repeats: body.Repeats, Rates: q.ratesOf(j)}
	in.Interruptible = j.Interruptible
	if len(body.Request) <= jobInlineBytes {
		in.Request = body.Request
	}
	if j.ForRun {
		in.Kind, in.Key = body.To.Kind, body.To.Key
	}
	by := body.Requester
	j.Load = jobTaskBytes + 2*len(q.t.Key()) + len(in.Key) + len(in.Work) + len(in.Token) + len(in.Request) + len(by.User) + len(by.TraceState)
	for name, value := range by.Meta {
		j.Load += len(name) + len(value)
	}
	j.Load += len(in.Repeats) * jobRepeatBytes
	if in.Rates != nil {
		j.Load += len(in.Rates.Name)
	}
	q.s.Load += j.Load
	q.running.Put(q.t, j.ID, *j)
	task := q.task
	if j.Key == q.newKey {
		task = task.ForNewWork()
	}
	timeout := grains.Timeout(q.timeout(j))
	if q.defaultTimeout && q.timeout(j) == q.limits.Retries.Timeout { // otherwise the job's deadline comes first
		timeout = grains.AfterTimeouts(j.Timeouts)
	}
	// With a name and Attempts(1), the crashes of all attempts count for one job; see crashes.MessageRun.
	task.Start(q.t, in, grains.Named(j.Key), grains.Attempts(1), timeout, grains.OnBehalfOf(by))
}

// attempt is the code of the task. The previous deployment may have started it.
func (k *queueKind) attempt(t *grains.TaskTurn, in jobTask) (jobEnding, error) {
	if in.Probe {
		return jobEnding{}, k.probe(t)
	}
	key, id, _ := strings.Cut(in.Work, " ")
	if k.function == nil {
		return skipped(t, errors.New("a deployment has taken the queue's function away")), nil
	}
	if (in.Deadline != 0 && t.Began().UnixMilli() >= in.Deadline) || !in.Rates.admit(t, in.Token) {
		return skipped(t, errHeld), nil
	}
	if in.Request == nil {
		request, err := k.fetch.Call(t, t.Afresh(), t.Key(), id)
		if err != nil {
			t.Log().Warn("cannot read the request of a job; retrying", slog.String("job", id), slog.Any("err", err))
			return skipped(t, fmt.Errorf("cannot read the request: %w", err)), nil
		}
		in.Request = request
	}
	request, err := k.accept(in.Request)
	if err != nil { // the job waits for another program
		return skipped(t, fmt.Errorf(unreadableRequest+"%w", err)), nil
	}
	if in.Kind != "" {
		t.KeepFor(in.Kind, in.Key, callTask, key)
		defer k.attempts.end(key, k.attempts.begin(key))
	}
	if in.Deadline != 0 && k.defaultTimeout { // the attempt's writes must not take it past the deadline
		ctx, cancel := context.WithTimeout(t.Context, time.UnixMilli(in.Deadline).Sub(t.Began()))
		defer cancel()
		t.Context = ctx
	}
	if in.Interruptible {
		defer k.watchStop(t, id)()
	}
	t.Repeat(in.Repeats...)
	result, err := k.function(t, key, in.Number, request)
	return jobEnding{ending: result}, err
}

// watchStop makes the context of an attempt end soon after its job has been stopped. The queue cannot cancel the
// task for that, because it would never learn when and how the attempt has ended. The result ends the watch.
func (k *queueKind) watchStop(t *grains.TaskTurn, id string) (end func()) {
	ctx, cancel := context.WithCancelCause(t.Context)
	t.Context = ctx
	ended := make(chan none)
	go func() {
		defer close(ended)
		ticker := time.NewTicker(time.Second)
		defer ticker.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
			}
			if stopped, _ := k.stopped.Call(ctx, t.Afresh(), t.Key(), id); stopped { // after an error, the next tick asks again
				cancel(fmt.Errorf("%w: the job was canceled (%w)", context.Canceled, failure.Canceled))
			}
		}
	}()
	return func() {
		cancel(nil)
		<-ended
	}
}

func (k *queueKind) isStopped(_ *queueState, t *grains.View, id string) (bool, error) {
	j, _ := k.running.Get(t, id)
	return j.Withdrawn, nil
}

func (k *queueKind) request(_ *queueState, t *grains.View, id string) (json.RawMessage, error) {
	body, ok := k.bodies.Get(t, id)
	if !ok {
		return nil, NotFound
	}
	return body.Request, nil
}

func (q *queueTurn) taskEnded(r grains.Result[jobTask, jobEnding]) error {
	if r.Request.Probe {
		q.s.Probed, q.s.Hindered = q.now, r.Excused
		q.wakeAt(q.now)
		return nil
	}
	j, ok := q.attemptOf(r.Request.Token)
	if !ok { // the queue has been put back
		return nil
	}
	if r.Reply.Skipped {
		j.Attempt--
		j.Resumed = j.Resumed || r.Reply.Resumed
	}
	j.Refused = r.Refused
	if q.defaultTimeout && errors.Is(r.Err, failure.DeadlineExceeded) {
		j.Timeouts++
	}
	switch e, failed := errors.AsType[*failure.Error](r.Err); {
	case r.Reply.Held:
		q.postpone(j, 0)
	case r.Reply.Skipped:
		q.skip(j, r.Reply.Fault)
	case !failed:
		q.release(j)
		q.end(j, r.Reply.Reply, r.Reply.Fault)
	case e.Reason == failure.Limit: // for example, the job keeps crashing the node
		q.release(j)
		q.end(j, nil, faultOf(e))
	case r.Stuck:
		q.tryLater(j, e.RetryAfter, faultOf(e))
	case r.Excused && e.Reason == failure.Overloaded: // grains.Later
		q.tryLater(j, e.RetryAfter, nil)
	case r.Excused:
		q.excuse(j, faultOf(e), e.RetryAfter)
	default:
		q.finish(j, nil, faultOf(e), e.RetryAfter)
	}
	return nil
}

// isUnfinished reports whether a job may get another attempt, so that its writes must be remembered.
func (k *queueKind) isUnfinished(_ *queueState, t *grains.View, work string) bool {
	key, id, _ := strings.Cut(work, " ")
	return k.hasJob(t, id, key)
}
