package workflow

import (
	"cmp"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"log/slog"
	"regexp"
	"strings"
	"time"

	"github.com/quern-io/quern/grains"
)

// This file moves jobs through the queue: enqueue, start, release, and then enqueue again or end.

const (
	jobNameBytes    = 256      // an ID or a group
	jobTagBytes     = 4 << 10  // a tag
	jobWorkerBytes  = 60 << 10 // a request that workers take; the reply of a write has 4 KiB more
	jobLastYear     = 9000
	jobKeepsFailing = 3 // the number of failures from which a job is reported, as a task is
)

var jobReplyName = regexp.MustCompile(`^\w{1,200}$`)

func addJob[Q any](q *queueTurn, in Job[Q]) (string, error) {
	request, err := grains.Marshal(in.Request)
	if err != nil {
		return "", Invalid.Refuse("cannot store the request: %.500s", err)
	}
	if in.ID == "" && (in.IfTaken == Replace || in.IfTaken == Follow) {
		return "", Invalid.Refuse("a job without an ID never replaces or follows another; set its ID, or remove IfTaken")
	}
	if in.ID == "" {
		in.ID = q.newID()
	}
	q.newKey = q.t.ID()
	return in.ID, q.add(&jobState{Key: q.newKey}, withRequest(in, q.requests.Wrap(request)))
}

// newID returns the ID for a job that has none. It begins with the time, so that consecutive jobs are stored together.
// If the ID is the key of a run, it belongs to the queue's tenant.
func (q *queueTurn) newID() string {
	id := fmt.Sprintf("%012x-%s", q.now, q.t.ID())
	if q.workflow == "" {
		return id
	}
	return withTenant(q.t.Key(), id)
}

// withTenant puts the tenant of a queue's key before the ID of a job, if it has one that fits.
func withTenant(queue, id string) string {
	if tenant := grains.Tenant(queue); tenant != "" && len(tenant)+len(id) < jobNameBytes {
		return tenant + "/" + id
	}
	return id
}

// addForRun handles Queue.Go. The ID of the run's operation is the job's key, because that must be the same after Workflow.Retry.
func (q *queueTurn) addForRun(in assignment) error {
	if err := q.requests.Check(in.Request); err != nil { // the type check has not seen it if no queue existed
		return fmt.Errorf("cannot read the request of the job: %w", err)
	}
	j := &jobState{Key: in.ID, ForRun: in.Reply != "", Try: in.Try, Ran: in.Ran}
	if in.InTenant {
		j.ID = withTenant(q.t.Key(), in.ID)
	}
	return q.add(j, in.rawJob, strings.Fields(in.Repeats)...)
}

// add adds a job, and completes its state.
func (q *queueTurn) add(j *jobState, in rawJob, repeats ...string) error {
	body := jobBody{Request: in.Request, Requester: q.t.Requester(), Repeats: repeats}
	if in.Reply != "" {
		body.To = senderOf(q.t, in.Reply, in.ID, in.Tag)
	}
	if err := q.checkJob(in, body.To); err != nil {
		return err
	}
	j.ID, j.Replies = cmp.Or(j.ID, in.ID), body.To != nil
	j.Group, j.Priority = in.Group, in.Priority
	j.IfTaken, j.Interruptible = in.IfTaken, in.Interruptible
	if in.At.After(q.t.Now()) {
		j.Due = in.At.Add(time.Millisecond - 1).UnixMilli()
	}
	if !in.Deadline.IsZero() {
		j.Deadline = max(q.now, in.Deadline.UnixMilli())
	}
	if q.bodies.Has(q.t, j.ID) {
		return q.addTaken(j, body)
	}
	q.admit(j, body)
	return nil
}

// admit stores a new job, whose ID is free. Unless it has a place, it goes to the end of its group.
func (q *queueTurn) admit(j *jobState, body jobBody) {
	q.bodies.Put(q.t, j.ID, body)
	if j.Seq == 0 {
		j.Seq = q.nextSeq()
	}
	q.setTimer(&j.Expiry, j.Deadline, queueTimer{Of: timerExpiry, Name: j.ID})
	at := max(j.Due, q.now)
	if j.Follows != "" {
		q.enqueue(j, max(at, q.now+queueCheck))
		return
	}
	j.Due = 0
	q.enqueue(j, at)
	if q.workflow != "" && j.Try > 0 {
		q.announce(j.ID)
	} else if q.workflow != "" {
		q.admitted = append(q.admitted, j.ID)
	}
}

func (q *queueTurn) checkJob(in rawJob, to *address) error {
	limit := maxValueBytes
	if q.hasWorkers() {
		limit = jobWorkerBytes
	}
	switch {
	case len(in.Request) > limit:
		return TooLarge.Refuse("the request is too large: %d bytes, limit %d; sizes count the encoded form", len(in.Request), limit)
	case len(in.ID) > jobNameBytes:
		return TooLarge.Refuse("the ID is too long: %d bytes, limit %d", len(in.ID), jobNameBytes)
	case len(in.Group) > jobNameBytes:
		return TooLarge.Refuse("the group is too long: %d bytes, limit %d", len(in.Group), jobNameBytes)
	case len(in.Tag) > jobTagBytes:
		return TooLarge.Refuse("the tag is too long: %d bytes, limit %d", len(in.Tag), jobTagBytes)
	case in.At.Year() > jobLastYear:
		return Invalid.Refuse("At is after the year %d", jobLastYear)
	case in.Deadline.Year() > jobLastYear:
		return Invalid.Refuse("Deadline is after the year %d", jobLastYear)
	case !in.Deadline.IsZero() && !in.Deadline.After(in.At):
		return Invalid.Refuse("Deadline is not after At")
	case !in.IfTaken.isValid():
		return Invalid.Refuse("invalid IfTaken %.50q: must be %q, %q or %q", in.IfTaken, Refuse, Replace, Follow)
	case q.limits.Ordered && (in.Priority != 0 || !in.At.IsZero()):
		return Invalid.Refuse("the jobs of %s are ordered, so they cannot have a Priority or an At", q.name)
	case to != nil && (to.Kind == "" || to.Kind == q.name):
		return Invalid.Refuse("Reply is set, but the job does not come from a grain of another kind")
	case to != nil && !jobReplyName.MatchString(to.Method):
		return Invalid.Refuse("Reply is %.200q, which is not the plain name of a method", to.Method)
	default:
		return nil
	}
}

// enqueue makes a job wait. It is due at the given time. If it is due now, it keeps an age that it has inherited.
func (q *queueTurn) enqueue(j *jobState, at int64) {
	if at > q.now {
		j.Since = 0
		q.setTimer(&j.Timer, at, queueTimer{Of: timerDelay, Name: j.ID})
		q.waiting.Put(q.t, j.ID, *j)
		return
	}
	j.Timer = queueTimerKey{}
	j.Since = cmp.Or(j.Since, max(1, at/1000))
	q.waiting.Put(q.t, j.ID, *j)
	q.line.Put(q.t, j.place(), j.ID)
	q.countAge(j.Since, 1)
	if g := q.group(j.Group); g.Head == "" || j.place().Rank.before(g.Rank) {
		g.Head, g.Rank = j.ID, j.place().Rank
		q.review(j.Group, g)
	} else if g.Current == j.ID {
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
func (q *queueTurn) remove(j *jobState) {
	q.review(j.Group, q.dequeue(j))
	if q.workflow != "" && j.Follows == "" {
		q.cancelRun(q.workflow, j) // see announce
	}
}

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

// jobOfToken returns the ID of the job in a token.
func jobOfToken(token string) string {
	_, id, _ := strings.Cut(token, " ")
	return id
}

// start begins an attempt of the job that next has returned. The caller puts the job among the running ones.
func (q *queueTurn) start(j *jobState, token string) {
	g := q.dequeue(j)
	j.Attempt++
	j.Token = token
	j.Follows, j.Refused = "", ""
	j.Held = nil
	if q.limits.Ordered {
		g.Current = j.ID
	}
	q.s.Pace = q.s.Pace.started(q.totalLimit(), q.now)
	g.Running++
	g.Pace = g.Pace.started(q.groupLimit(j.Group), q.now)
	q.leaveRotation(&g)
	q.review(j.Group, g)
}

// attemptOf returns the job whose running attempt has the given token.
func (q *queueTurn) attemptOf(token string) (*jobState, bool) {
	j, ok := jobIn(q.t, q.running, jobOfToken(token))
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
	j.Pinging = false
	g := q.group(j.Group)
	g.Running--
	q.review(j.Group, g)
}

// finish ends an attempt. If the job gets another one, it first waits for its back-off, and at least for delay.
func (q *queueTurn) finish(j *jobState, reply json.RawMessage, f *Fault, delay time.Duration) {
	r := q.limits.Retries
	final := f == nil || f.Refusal != "" || j.Run != "" || (r.Attempts != 0 && j.Failures+1 >= r.Attempts)
	if j.Run != "" && f != nil && f.Refusal == string(Canceled) && q.hasExpired(j) {
		f = jobExpired
	} else if why := q.whyStopped(j); why != nil && f != nil && f.Refusal == "" && j.Run == "" && !q.atMostOnce {
		f = why // for a job that runs at most once, this refusal would hide that the outcome is unknown
	}
	q.release(j)
	if final {
		q.end(j, reply, f)
		return
	}
	j.Failures++
	q.backOff(j, f, j.Failures, delay)
}

// excuse ends an attempt that has failed for a reason outside the job, such as a block. It does not count toward Retries.Attempts.
func (q *queueTurn) excuse(j *jobState, f *Fault, delay time.Duration) {
	q.release(j)
	j.Skips++
	q.backOff(j, f, j.Skips, delay)
}

// postpone ends an attempt that has not failed, and makes the job wait for exactly the delay.
func (q *queueTurn) postpone(j *jobState, delay time.Duration) {
	q.release(j)
	q.requeue(j, delay)
}

// tryLater postpones a job whose attempt has asked for that. If the job may never end, it is reported as failing.
func (q *queueTurn) tryLater(j *jobState, delay time.Duration, stuck *Fault) {
	if stuck == nil && j.Lingers {
		stuck = faultOf(grains.Later(delay).Stuck(lingeringText))
	}
	if stuck != nil {
		j.noteFault(stuck)
		q.s.Failing = j.ID
	}
	q.postpone(j, delay)
}

// backOff makes a job wait after its nth failure or skip, and at least for delay.
func (q *queueTurn) backOff(j *jobState, f *Fault, n int, delay time.Duration) {
	r := q.limits.Retries
	backoff := r.First
	for i := 1; i < n && backoff < r.Longest; i++ {
		backoff *= 2
	}
	j.noteFault(f)
	if n >= jobKeepsFailing {
		q.s.Failing = j.ID
	}
	backoff = min(backoff, r.Longest)
	jitter := float64(crc32.ChecksumIEEE(fmt.Append(nil, n, j.Key))) / (1 << 33) // less than a half
	q.requeue(j, max(backoff-time.Duration(jitter*float64(backoff)), delay, time.Millisecond))
}

// noteFault keeps the beginning of the reason for which a job needs another attempt.
func (j *jobState) noteFault(f *Fault) {
	shorten := func(text string) string { return strings.ToValidUTF8(text[:min(len(text), jobNameBytes)], "") }
	j.Fault = &Fault{Reason: f.Reason, Refusal: shorten(f.Refusal), Message: shorten(f.Message)}
}

// requeue makes a released job wait for its next attempt, or ends it if it may have none.
func (q *queueTurn) requeue(j *jobState, delay time.Duration) {
	if why := q.whyStopped(j); why != nil {
		q.end(j, nil, why)
		return
	}
	q.enqueue(j, q.now+delay.Milliseconds())
	if j.ForRun {
		body, _ := q.bodies.Get(q.t, j.ID)
		q.sendCheck(body.To.Kind, body.To.Key, jobCheck{ID: j.Key})
	}
}

var jobExpired = faultOf(TimedOut.Refuse("the job's deadline has passed"))

func (q *queueTurn) hasExpired(j *jobState) bool { return j.Deadline != 0 && j.Deadline <= q.now }

// whyStopped returns the fault of a job that may have no further attempt, or nil.
func (q *queueTurn) whyStopped(j *jobState) *Fault {
	switch {
	case q.hasExpired(j):
		return jobExpired
	case j.Withdrawn:
		return faultOf(Canceled)
	default:
		return nil
	}
}

// stop ends a job that waits. A running job ends with its attempt, so that nothing overtakes that attempt, and a
// success is not reported as a failure.
func (q *queueTurn) stop(j *jobState) {
	j.Withdrawn = true
	if j.Token == "" {
		q.remove(j)
		q.end(j, nil, q.whyStopped(j))
		return
	}
	q.running.Put(q.t, j.ID, *j)
	if j.Run != "" {
		q.cancelRun(j.Run, j)
	}
}

// timeout returns the time that an attempt of a job has from now.
func (q *queueTurn) timeout(j *jobState) time.Duration {
	if left := j.Deadline - q.now; j.Deadline != 0 && left < q.limits.Retries.Timeout.Milliseconds() {
		return time.Duration(left) * time.Millisecond
	}
	return q.limits.Retries.Timeout
}

// end ends a job that neither waits nor runs. A failed job becomes dead, unless it has somebody to reply to,
// or a follower.
func (q *queueTurn) end(j *jobState, reply json.RawMessage, f *Fault) {
	if j.Held != nil {
		reply, f = j.Held.Reply, j.Held.Fault
	}
	if j.ForRun && q.awaitOrphans(j, ending{Reply: reply, Fault: f}) {
		return
	}
	if f == nil || j.Replies {
		q.forget(j, reply, f)
		return
	}
	j.Fault = f
	if _, followed := q.followerOf(j); followed {
		q.discardDead(j)
		q.inheritFault(j)
		return
	}
	q.stopTimer(&j.Expiry)
	j.Follows = ""
	q.dead.Put(q.t, j.ID, *j)
}

// awaitOrphans reports whether a run's job must keep its result for now, because one of its attempts still runs, and
// could have its effect after the run has undone it; see orphans.go. The job then waits like a delayed one.
func (q *queueTurn) awaitOrphans(j *jobState, result ending) bool {
	if !q.attempts.has(j.Key) {
		return false
	}
	if j.Held == nil {
		j.Held = &heldEnding{result, q.now}
	}
	waited := q.now - j.Held.At
	if waited >= orphanTimeout.Milliseconds() {
		q.t.Log().Error("a job ends although one of its attempts ignores its context, and still runs", slog.String("job", j.ID))
		return false
	}
	q.enqueue(j, q.now+min(100+waited/4, orphanTimeout.Milliseconds()-waited))
	return true
}

// forget removes the rest of a job, sends its Done, and lets the jobs go on that have waited for it.
func (q *queueTurn) forget(j *jobState, reply json.RawMessage, f *Fault) {
	if j.Replies {
		body, _ := q.bodies.Get(q.t, j.ID)
		done := rawDone{ID: body.To.ID, Tag: body.To.Tag, Reply: reply, Fault: f}
		if j.ForRun {
			done.Refused, done.Ran = j.Refused, j.Ran
		}
		q.post(messageTo(body.To, body.Requester, done))
	}
	q.bodies.Delete(q.t, j.ID)
	q.stopTimer(&j.Expiry)
	if q.s.Failing == j.ID {
		q.s.Failing = ""
	}
	if q.limits.Ordered {
		q.review(j.Group, q.group(j.Group))
	}
	if follower, ok := q.followerOf(j); ok {
		if q.limits.Ordered && (f != nil || j.Withdrawn) { // the later jobs of the group wait for the correction
			follower.inheritPlace(j)
		}
		q.promote(follower)
	}
}
