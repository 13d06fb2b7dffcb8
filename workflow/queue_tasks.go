package workflow

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// This file performs jobs with a function of the program. Each attempt is one task.

// The tasks of a queue must stay within the limits on a grain's waiting messages, and leave room for its Dones.
const (
	jobTasks       = 500
	jobTasksBytes  = 768 << 10
	jobTaskBytes   = 256 // about the size of a task without its variable parts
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
}

// jobEnding is the reply of a task.
type jobEnding struct {
	ending

	Skipped bool `json:",omitempty"` // the function was not called, so there was no attempt
}

func skipped(why error) jobEnding { return jobEnding{ending{Fault: faultOf(why)}, true} }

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
		if q.function != nil {
			q.startTask(j, body)
		} else {
			q.startRun(j, body)
		}
		q.running.Put(q.t, j.ID, *j)
	}
}

func (q *queueTurn) startTask(j *jobState, body jobBody) {
	in := jobTask{Work: j.Key + " " + j.ID, Token: j.Token, Number: j.Attempt}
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
	q.s.Load += j.Load
	q.task.Start(q.t, in, grains.Named(j.Key), grains.Attempts(1), grains.Timeout(q.limits.Retries.Timeout), grains.OnBehalfOf(by))
}

// attempt is the code of the task. The previous deployment may have started it.
func (k *queueKind) attempt(t *grains.TaskTurn, in jobTask) (jobEnding, error) {
	key, id, _ := strings.Cut(in.Work, " ")
	if k.function == nil {
		return skipped(errors.New("a deployment has taken the queue's function away")), nil
	}
	if in.Request == nil {
		request, err := k.fetch.Call(t, t, t.Key(), id)
		if err != nil {
			t.Log().Warn("cannot read the request of a job; retrying", slog.String("job", id), slog.Any("err", err))
			return skipped(fmt.Errorf("cannot read the request: %w", err)), nil
		}
		in.Request = request
	}
	if in.Kind != "" {
		t.KeepFor(in.Kind, in.Key, callTask, key)
	}
	result, err := k.function(t, key, in.Number, in.Request)
	return jobEnding{ending: result}, err
}

func (k *queueKind) request(_ *queueState, t *grains.View, id string) (json.RawMessage, error) {
	body, ok := k.bodies.Get(t, id)
	if !ok {
		return nil, NotFound
	}
	return body.Request, nil
}

func (q *queueTurn) taskEnded(r grains.Result[jobTask, jobEnding]) error {
	j, ok := q.attemptOf(r.Request.Token)
	if !ok { // the queue has been put back
		return nil
	}
	if e, failed := errors.AsType[*failure.Error](r.Err); failed {
		q.finish(j, nil, faultOf(e), e.RetryAfter)
		return nil
	}
	q.release(j)
	if r.Reply.Skipped {
		j.Attempt--
		j.Skips++
		q.backOff(j, r.Reply.Fault, j.Skips, 0)
	} else {
		q.end(j, r.Reply.Reply, r.Reply.Fault)
	}
	return nil
}

// isUnfinished reports whether a job may get another attempt, so that its writes must be remembered.
func (k *queueKind) isUnfinished(_ *queueState, t *grains.View, work string) bool {
	key, id, _ := strings.Cut(work, " ")
	return k.hasJob(t, id, key)
}
