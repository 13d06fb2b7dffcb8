package workflow

import (
	"time"

	"github.com/quern-io/quern/grains"
)

// A purge, a put-back or a dropped message can make either side of a job forget it, and no handler runs then.
// So whoever depends on the other side sends it an inquiry now and then, which is refused with NotFound if the job
// is unknown there:
//
//   - A run asks the queues and children for which it waits. A lost operation blocks it, because its outcome is unknown.
//   - A queue asks the runs that perform its jobs. A lost run fails its job.
//   - A queue asks the run that has added a job whenever an attempt has failed, and drops a job that is not wanted.
//   - A failed run asks its parent before it is deleted, because the parent may still retry it.
//
// An inquiry follows the job's own message, and its refusal follows the job's Done. A run that waits for nothing
// but steps, timers and signals sends none.

// inquiry asks for the job with the given ID. The other fields are for its sender, and are zero if that is the
// job's performer.
type inquiry struct {
	ID  string
	Tag string `json:",omitempty"` // as in the job
	At  int64  `json:",omitempty"`
	// Queued tells a run that its job waits in the sender's queue. IfTaken is then that of the job.
	Queued  bool    `json:",omitempty"`
	IfTaken IfTaken `json:",omitempty"`
	// Erase asks the performer to erase the job's run. Version 0.5.0 ignores it.
	Erase bool `json:",omitempty"`
}

// nextInquiry returns the time until an inquiry, given the time before the previous one, or 0.
func nextInquiry(previous time.Duration) time.Duration {
	return min(max(4*previous, time.Minute), time.Hour)
}

// surveyMethod takes a survey. The method's name is also that of its reminder.
const surveyMethod = "workflow_survey"

// survey makes a run look after its pending operations, starting after a path.
type survey struct {
	grains.Notice

	After string        `json:",omitempty"`
	Delay time.Duration `json:",omitempty"` // after which the reminder was due
}

// idleSurvey is the time between the surveys of a run for which nothing else may ever happen: it waits for a signal
// without a limit, or in a queue.
const idleSurvey = 24 * time.Hour

// surveyAfter sets the reminder for a survey, unless an earlier one is set.
func (r *turn) surveyAfter(d time.Duration) {
	if due := r.now() + d.Milliseconds(); r.Survey <= r.now() || due < r.Survey {
		r.Survey = due
		method[survey](r.name, surveyMethod).Send(r.t, r.t.Key(), survey{Delay: d}, grains.Named(surveyMethod), grains.After(d))
	}
}

// survey sends the inquiries for some jobs and children. It also sets the timers again, which may have been lost too.
// And it has the run evaluated, because a deployment may have removed the operations for which it waits.
func (r *turn) survey(in survey) {
	const batch = 128
	switch {
	case in.Notice != grains.Notice{}:
		r.notice(in.Notice)
		return
	case r.phase() == Queued:
		method[inquiry](r.Queued.Kind, inquireMethod).Send(r.t, r.Queued.Key, inquiry{ID: r.Queued.ID})
		r.surveyAfter(idleSurvey)
		return
	case !r.isUnfinished():
		return
	case in.After == "" && in.Delay > 0 && r.Phase == Running:
		r.wakeAfter(0)
	}
	if r.Deadline > r.now() {
		r.wakeAtDeadline()
	}
	seen := 0
	for path, op := range r.records.From(r.t, in.After+"\x00") {
		switch {
		case op.inFlight() && op.isDelegated() && !op.Lost:
			method[inquiry](op.Kind, inquireMethod).Send(r.t, op.Key, inquiry{ID: r.idOf(path), Tag: path, At: r.now()}, grains.After(0))
			r.surveyAfter(nextInquiry(in.Delay))
			if op.Canceled {
				r.stop(path, &op, withdrawMethod, grains.After(0))
			}
		case op.inFlight() && op.Due != 0:
			r.setTimer(path, &op)
		case op.inFlight() && op.Type == typeSignal:
			r.surveyAfter(idleSurvey)
		}
		seen++
		if seen == batch {
			method[survey](r.name, surveyMethod).Send(r.t, r.t.Key(), survey{After: path, Delay: in.Delay}, grains.After(0))
			break
		}
	}
}

// notice handles trouble with the run's tasks and reminders. Setting a reminder again is harmless. But an operator
// has dropped a task for a reason, so that blocks the run.
func (r *turn) notice(n grains.Notice) {
	if r.phase() == "" || (n.Failing && r.Phase != Running) {
		return
	}
	if r.phase() != Queued {
		r.wakeAfter(0)
	}
	if n.Failing || r.Phase.Final() {
		return
	}
	r.takeCached().discard()
	r.Survey = 0
	r.surveyAfter(0)
	for path, op := range r.records.All(r.t) {
		if op.inFlight() && op.isTask() && r.idOf(path) == n.Name {
			op.Lost = true
			r.Interrupted = true
			r.put(path, op)
			return
		}
	}
}

// inquire answers the run's parent, or the performer of one of its operations.
func (r *turn) inquire(in inquiry) error {
	switch {
	case in.Queued:
		r.accept(in)
	case in.Erase:
		if r.isParent(in.ID) {
			r.eraseForParent()
		}
	case r.isParent(in.ID):
		r.Parent.Tag = in.Tag
		r.sendResult() // the parent may have lost it
		for name := range r.Waits {
			r.catchUp(name)
		}
	case !r.mayRepeat(nil, in.ID):
		return NotFound
	}
	return nil
}

// unknown handles an inquiry of the run that has been refused.
func (r *turn) unknown(in inquiry) {
	if in.Tag == "" && r.isParent(in.ID) && r.hasExpired() && !r.Erasing {
		r.t.Delete()
	}
	if in.Tag == flushTag && r.Erasing {
		r.Queued = nil
		r.wakeAfter(0)
	}
	if r.isQueuedAs(in.ID) {
		r.halt(faultOf(Canceled.Refuse("the queue no longer has the run's job")))
	}
	if op, ok := r.awaited(in.Tag, in.ID); ok && op.Began <= in.At { // otherwise the job has been sent again since
		op.Lost = true
		r.amend(in.Tag, op, 0)
	}
}

// inquire answers the run that has added a job, or the run that has performed it.
func (q *queueTurn) inquire(in inquiry) error {
	if in.Erase {
		if q.workflow != "" {
			for _, id := range q.possibleIDs(in.ID) {
				q.ask(q.workflow, id, in)
			}
		}
		return nil
	}
	if in.Tag == flushTag {
		j, table := q.find(q.t, q.t.Caller().Key)
		if (table != &q.waiting && !j.Pinging) || j.Key != in.ID {
			return NotFound
		}
		q.stop(j) // a node of 0.5.0 has ignored the run's Done
		return nil
	}
	if _, ok := q.jobOfCaller(in.ID); ok || q.bodies.Has(q.t, in.ID) || q.hasJob(&q.t.View, q.t.Caller().Key, in.ID) {
		return nil
	}
	return NotFound
}

// watchRun sets the timer for the next inquiry about the run of a job. The caller stores the job.
func (q *queueTurn) watchRun(j *jobState, previous time.Duration) {
	delay := nextInquiry(previous)
	q.setTimer(&j.Timer, q.now+delay.Milliseconds(), queueTimer{Of: timerRun, Name: j.ID, Delay: delay})
}

func (q *queueTurn) ask(kind grains.Name, key string, in inquiry) {
	q.post(messageTo(&address{Kind: kind, Key: key, Method: inquireMethod}, grains.Requester{}, in))
}

// unknown handles an inquiry of the queue that has been refused.
func (q *queueTurn) unknown(in inquiry) error {
	if in.Tag == "" {
		return q.abandon(in.ID)
	}
	if in.Tag == pingTag {
		q.pingReturned(in.ID)
		return nil
	}
	if j, ok := q.attemptOf(in.Tag); ok {
		q.finish(j, nil, faultOf(NotFound.Refuse("the run %s/%s no longer exists", j.Run, j.ID)), 0)
	}
	return nil
}
