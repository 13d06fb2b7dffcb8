package workflow

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/quern-io/quern/grains"
)

// This file moves jobs through the queue: enqueue, start, release, and then enqueue again or end.

const (
	jobNameBytes   = 256      // an ID or a group
	jobTagBytes    = 4 << 10  // a tag
	jobWorkerBytes = 60 << 10 // a request that workers take; the reply of a write has 4 KiB more
	jobLastYear    = 9000
)

var jobReplyName = regexp.MustCompile(`^\w{1,200}$`)

func addJob[Q any](q *queueTurn, in Job[Q]) (string, error) {
	request, err := grains.Marshal(in.Request)
	if err != nil {
		return "", Invalid.Refuse("cannot store the request: %.500s", err)
	}
	if in.ID == "" { // the time keeps neighbors in the queue close together in its tables
		in.ID = fmt.Sprintf("%012x-%s", q.now, q.t.ID())
	}
	return in.ID, q.add(&jobState{Key: q.t.ID()}, rawJob{request, in.ID, in.Group, in.Priority, in.At, in.Reply, in.Tag})
}

// addForRun handles Queue.Go. The job's ID is its key, because it must be the same after Workflow.Retry.
func (q *queueTurn) addForRun(in assignment) error {
	return q.add(&jobState{Key: in.ID, ForRun: in.Reply != "", Try: in.Try}, in.rawJob)
}

// add adds a job, and completes its state.
func (q *queueTurn) add(j *jobState, in rawJob) error {
	body := jobBody{Request: in.Request, Requester: q.t.Requester()}
	if in.Reply != "" {
		body.To = senderOf(q.t, in.Reply, in.ID, in.Tag)
	}
	if err := q.checkJob(in, body.To); err != nil || q.bodies.Has(q.t, in.ID) {
		return err
	}
	q.bodies.Put(q.t, in.ID, body)
	j.ID, j.Replies = in.ID, body.To != nil
	j.Group, j.Priority = in.Group, in.Priority
	j.Seq = q.nextSeq()
	at := q.now
	if in.At.After(q.t.Now()) {
		at = in.At.Add(time.Millisecond - 1).UnixMilli()
	}
	q.enqueue(j, at)
	return nil
}

func (q *queueTurn) checkJob(in rawJob, to *address) error {
	limit := maxValueBytes
	if q.hasWorkers() {
		limit = jobWorkerBytes
	}
	switch {
	case len(in.Request) > limit:
		return TooLarge.Refuse("the request is too large: %d bytes, limit %d", len(in.Request), limit)
	case len(in.ID) > jobNameBytes:
		return TooLarge.Refuse("the ID is too long: %d bytes, limit %d", len(in.ID), jobNameBytes)
	case len(in.Group) > jobNameBytes:
		return TooLarge.Refuse("the group is too long: %d bytes, limit %d", len(in.Group), jobNameBytes)
	case len(in.Tag) > jobTagBytes:
		return TooLarge.Refuse("the tag is too long: %d bytes, limit %d", len(in.Tag), jobTagBytes)
	case in.At.Year() > jobLastYear:
		return Invalid.Refuse("At is after the year %d", jobLastYear)
	case to != nil && (to.Kind == "" || to.Kind == q.name):
		return Invalid.Refuse("Reply is set, but the job does not come from a grain of another kind")
	case to != nil && !jobReplyName.MatchString(to.Method):
		return Invalid.Refuse("Reply is %.200q, which is not the plain name of a method", to.Method)
	default:
		return nil
	}
}

// enqueue makes a job wait. It is due at the given time.
func (q *queueTurn) enqueue(j *jobState, at int64) {
	if at > q.now {
		q.setTimer(&j.Timer, at, queueTimer{Of: timerDelay, Name: j.ID})
		q.waiting.Put(q.t, j.ID, *j)
		return
	}
	j.Timer = queueTimerKey{}
	j.Since = max(1, at/1000)
	q.waiting.Put(q.t, j.ID, *j)
	q.line.Put(q.t, j.place(), j.ID)
	q.countAge(j.Since, 1)
	if g := q.group(j.Group); g.Head == "" || j.place().Rank.before(g.Rank) {
		g.Head, g.Rank = j.ID, j.place().Rank
		q.review(j.Group, g)
	}
}

// dequeue undoes enqueue. It returns the job's group, which the caller must review.
func (q *queueTurn) dequeue(j *jobState) groupState {
	q.waiting.Delete(q.t, j.ID)
	q.stopTimer(&j.Timer)
	if j.Since != 0 {
		q.line.Delete(q.t, j.place())
		q.countAge(j.Since, -1)
		j.Since = 0
	}
	g := q.group(j.Group)
	if g.Head == j.ID {
		g.Head, g.Rank = "", rank{}
		if place, id, ok := firstEntry(q.line.From(q.t, j.place())); ok && place.Group == j.Group {
			g.Head, g.Rank = id, place.Rank
		}
	}
	return g
}

// remove takes a waiting job out of the queue without starting it.
func (q *queueTurn) remove(j *jobState) { q.review(j.Group, q.dequeue(j)) }

func (q *queueTurn) countAge(second int64, by int) {
	n, _ := q.ages.Get(q.t, second)
	if n+by > 0 {
		q.ages.Put(q.t, second, n+by)
	} else {
		q.ages.Delete(q.t, second)
	}
	q.s.Oldest, _, _ = firstEntry(q.ages.All(q.t))
}

// newToken returns the name of a new attempt. Nobody can guess it, and a restore does not bring it back.
func (j *jobState) newToken() string { return rand.Text() + " " + j.ID }

// start begins an attempt of the job that next has returned. The caller puts the job among the running ones.
func (q *queueTurn) start(j *jobState, token string) {
	g := q.dequeue(j)
	j.Attempt++
	j.Token = token
	q.s.Pace = q.s.Pace.started(q.totalLimit(), q.now)
	g.Running++
	g.Pace = g.Pace.started(q.groupLimit(j.Group), q.now)
	q.leaveRotation(&g)
	q.review(j.Group, g)
}

// attemptOf returns the job whose running attempt has the given token.
func (q *queueTurn) attemptOf(token string) (*jobState, bool) {
	_, id, _ := strings.Cut(token, " ")
	j, ok := jobIn(q.t, q.running, id)
	return j, ok && subtle.ConstantTimeCompare([]byte(j.Token), []byte(token)) == 1
}

// release frees all that a job's attempt has occupied.
func (q *queueTurn) release(j *jobState) {
	q.running.Delete(q.t, j.ID)
	q.stopTimer(&j.Timer)
	q.s.Load -= j.Load
	j.Token = ""
	j.Load = 0
	j.Run = ""
	g := q.group(j.Group)
	g.Running--
	q.review(j.Group, g)
}

// finish ends an attempt. If the job gets another one, it first waits for its back-off, and at least for delay.
func (q *queueTurn) finish(j *jobState, reply json.RawMessage, f *Fault, delay time.Duration) {
	r := q.limits.Retries
	final := f == nil || f.Refusal != "" || j.Run != "" || (r.Attempts != 0 && j.Failures+1 >= r.Attempts)
	q.release(j)
	if final {
		q.end(j, reply, f)
		return
	}
	j.Failures++
	q.backOff(j, f, j.Failures, delay)
	if j.ForRun {
		body, _ := q.bodies.Get(q.t, j.ID)
		q.ask(body.To.Kind, body.To.Key, inquiry{ID: j.ID})
	}
}

// backOff makes a job wait after its nth failure or skip, and at least for delay.
func (q *queueTurn) backOff(j *jobState, f *Fault, n int, delay time.Duration) {
	r := q.limits.Retries
	backoff := r.First
	for ; n > 1 && backoff < r.Longest; n-- {
		backoff *= 2
	}
	j.Fault = &Fault{Reason: f.Reason, Message: strings.ToValidUTF8(f.Message[:min(len(f.Message), jobNameBytes)], "")}
	q.enqueue(j, q.now+max(min(backoff, r.Longest), delay).Milliseconds())
}

// end ends a job that neither waits nor runs. A failed job becomes dead, unless it has somebody to reply to.
func (q *queueTurn) end(j *jobState, reply json.RawMessage, f *Fault) {
	if f == nil || j.Replies {
		q.forget(j, reply, f)
		return
	}
	j.Fault = f
	q.dead.Put(q.t, j.ID, *j)
}

// forget removes the rest of a job, and sends its Done.
func (q *queueTurn) forget(j *jobState, reply json.RawMessage, f *Fault) {
	if j.Replies {
		body, _ := q.bodies.Get(q.t, j.ID)
		q.post(messageTo(body.To, body.Requester, rawDone{ID: j.ID, Tag: body.To.Tag, Reply: reply, Fault: f}))
	}
	q.bodies.Delete(q.t, j.ID)
}
