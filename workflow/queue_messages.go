package workflow

import (
	"encoding/json"
	"errors"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// This file has the queue's messages: those to the runs that perform its jobs, and the Dones.

// messageTo returns a message whose request can always be encoded.
func messageTo[Q rawJob | rawDone | string](to *address, by grains.Requester, in Q) jobBody {
	request, _ := grains.Marshal(in)
	return jobBody{Request: request, Requester: by, To: to}
}

func (q *queueTurn) post(m jobBody) {
	q.sent += len(m.Request)
	method[json.RawMessage](m.To.Kind, m.To.Method).Send(q.t, m.To.Key, m.Request, grains.OnBehalfOf(m.Requester))
}

func (q *queueTurn) startRun(j *jobState, body jobBody) {
	j.Run = q.workflow
	to := &address{Kind: j.Run, Key: j.ID, Method: beginMethod}
	q.post(messageTo(to, body.Requester, rawJob{Request: body.Request, ID: j.Key, Reply: doneMethod, Tag: j.Token}))
}

func (q *queueTurn) cancelRun(j *jobState) {
	q.post(messageTo(&address{Kind: j.Run, Key: j.ID, Method: withdrawMethod}, q.t.Requester(), j.Key))
}

func (q *queueTurn) runEnded(d rawDone) error {
	if j, ok := q.attemptOf(d.Tag); ok && j.Run != "" {
		q.finish(j, d.Reply, d.Fault, 0)
	}
	return nil
}

// withdraw cancels a job for the run that has added it. A job that has begun goes on, so that the run learns
// its result.
func (q *queueTurn) withdraw(id string) error {
	if body, _ := q.bodies.Get(q.t, id); body.To == nil || body.To.Key != q.t.Caller().Key {
		return nil
	}
	if j, ok := jobIn(q.t, q.waiting, id); ok && j.Attempt == 0 {
		q.remove(j)
		q.forget(j, nil, faultOf(Canceled))
	}
	if j, ok := jobIn(q.t, q.running, id); ok && j.Run != "" {
		j.Withdrawn = true
		q.running.Put(q.t, id, *j)
		q.cancelRun(j)
	}
	return nil
}

// returned handles a message that has come back. The queue's own timers delay it, because reminders are
// limited in number, and would be canceled when the queue deletes itself.
func (q *queueTurn) returned(r grains.Refused[grains.EncodedCall]) error {
	if r.In.Method == beginMethod {
		in, err := grains.Unmarshal[rawJob](r.In.Request)
		if j, ok := q.attemptOf(in.Tag); ok {
			q.runRefused(j, r.Why)
		}
		return err
	}
	m := jobBody{Request: r.In.Request, Requester: q.t.Requester(), To: &address{Kind: r.In.Kind, Key: r.To, Method: r.In.Method}}
	if errors.Is(r.Why, failure.Overloaded) {
		q.setTimer(new(queueTimerKey), q.now+resendDelay.Milliseconds(), queueTimer{Of: timerResend, Message: &m})
		return nil
	}
	done, err := grains.Unmarshal[rawDone](m.Request)
	if err != nil {
		return err
	}
	id := done.ID + "/" + r.ID // a later job may have the same ID
	q.bodies.Put(q.t, id, m)
	q.dead.Put(q.t, id, jobState{Fault: faultOf(r.Why), Returned: true})
	return nil
}

// runRefused handles a job whose run has not begun.
func (q *queueTurn) runRefused(j *jobState, why *failure.Error) {
	q.release(j)
	j.Attempt--
	switch {
	case j.Withdrawn:
		q.end(j, nil, faultOf(Canceled))
	case errors.Is(why, failure.Overloaded):
		q.enqueue(j, q.now+resendDelay.Milliseconds())
	default:
		q.end(j, nil, faultOf(why))
	}
}
