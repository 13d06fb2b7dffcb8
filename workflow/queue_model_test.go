package workflow_test

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/workflow"
)

// TestQueueModel makes random calls, crashes and deployments, and compares the queue with a list of jobs. No
// limit may be exceeded, no job may wait without a reason, groups take turns, and each job ends exactly once.
// A job whose ID is taken is refused, or replaces or follows the other, without losing its place. No job outlives its deadline.
func TestQueueModel(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, tier.Size(4, 100)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := &queueModel{rng: rand.New(rand.NewPCG(seed, 0)), overrides: map[string]workflow.Limit{}, ended: map[string]string{}}
			m.chooseLimits()
			m.queueRig = newQueueRig(t, forWorkers(m.limits))
			for range 400 {
				m.act()
				m.check()
			}
			m.drain()
		})
	}
}

const wholeQueue = "*" // stands for a group in the model's maps

var modelGroups = []string{"", "a", "b", "c"}

type modelJob struct {
	textJob

	due                time.Time
	place              int // in its group
	lease              *textLease
	attempts, failures int
	dead               bool
	replaced           bool // the running attempt is the last
	follower           *modelJob
	// These numbers order the timers of the lease and of the deadline among those of the same time.
	leaseTimer, deadlineTimer int
}

type queueModel struct {
	*queueRig

	rng       *rand.Rand
	limits    workflow.Limits
	overrides map[string]workflow.Limit
	paused    bool
	jobs      []*modelJob
	added     int
	stale     []string          // tokens
	ended     map[string]string // the reply or the refusal that the boss must hear for each request
	timers    int
	current   map[string]*modelJob // the job that holds up each ordered group
	// latest has the time of each group's latest start, and starts has all since its limit has changed.
	latest map[string]time.Time
	starts map[string][]time.Time
	// rivals has an entry for each group that could start a job.
	rivals map[string]*rivalry
}

// rivalry lists the groups that have started a job of the priority while a group could have.
type rivalry struct {
	priority int
	started  []string
}

func (m *queueModel) randomLimit() workflow.Limit {
	l := workflow.Limit{Running: m.rng.IntN(4)}
	if m.rng.IntN(2) == 0 {
		l.Starts, l.Per = 1+m.rng.IntN(15), time.Second
	}
	return l
}

func (m *queueModel) chooseLimits() {
	retries := workflow.Retries{Timeout: 5 * time.Second, Attempts: 2, Longest: time.Millisecond} // too short for jitter
	m.limits = workflow.Limits{Total: m.randomLimit(), Group: m.randomLimit(), Retries: retries}
	m.limits.Total.Running *= 2
	m.limits.Ordered = m.rng.IntN(3) == 0
	if !m.limits.Ordered || m.current == nil {
		m.current = map[string]*modelJob{}
	}
	m.starts, m.rivals = map[string][]time.Time{}, map[string]*rivalry{}
	if m.latest == nil {
		m.latest = map[string]time.Time{}
	}
}

func (m *queueModel) limit(group string) workflow.Limit {
	if l, ok := m.overrides[group]; ok {
		return l
	}
	if group == wholeQueue {
		return m.limits.Total
	}
	return m.limits.Group
}

func (m *queueModel) running(group string) (n int) {
	for _, j := range m.jobs {
		if j.lease != nil && (group == wholeQueue || j.Group == group) {
			n++
		}
	}
	return n
}

// hasRoom reports whether a group's limit certainly allows a start. Starts that have come together may delay it.
func (m *queueModel) hasRoom(group string) bool {
	l := m.limit(group)
	rested := l.Starts == 0 || m.Now().Sub(m.latest[group]) > l.Per/time.Duration(l.Starts)+201*time.Millisecond
	return rested && (l.Running == 0 || m.running(group) < l.Running)
}

// head returns the job that is next in a group, or nil.
func (m *queueModel) head(group string) (best *modelJob) {
	if m.limits.Ordered && m.running(group) > 0 {
		return nil
	}
	slices.SortFunc(m.jobs, func(a, b *modelJob) int { return a.place - b.place })
	for _, j := range m.jobs {
		if current := m.current[group]; current != nil && current != j {
			continue
		}
		if j.Group == group && j.lease == nil && !j.dead && !j.due.After(m.Now()) && (best == nil || j.Priority > best.Priority) {
			best = j
		}
	}
	return best
}

func (m *queueModel) updateRivals() {
	for _, group := range modelGroups {
		head := m.head(group)
		if head == nil || !m.hasRoom(group) {
			delete(m.rivals, group)
		} else if r := m.rivals[group]; r == nil || r.priority != head.Priority {
			m.rivals[group] = &rivalry{priority: head.Priority}
		}
	}
}

func (m *queueModel) act() {
	switch n := m.rng.IntN(100); {
	case n < 22:
		m.addJob()
	case n < 44:
		m.takeJobs(1 + m.rng.IntN(4))
	case n < 64:
		m.useLease()
	case n < 80:
		m.pass(time.Duration(m.rng.IntN(1<<m.rng.IntN(13))) * time.Millisecond)
	case n < 85:
		m.repair()
	case n < 88:
		m.override()
	case n < 90:
		m.paused = m.rng.IntN(4) == 0
		queueDo(m.queueRig, chores.Pause, m.paused)
	case n < 91:
		m.chooseLimits()
		m.deploy(forWorkers(m.limits))
		queueDo(m.queueRig, chores.Pause, m.paused) // the first turn notices the new limits
	case n < 94 && len(m.stale) > 0:
		queueRefuses(m.queueRig, chores.Finish, textOutcome{Token: m.stale[m.rng.IntN(len(m.stale))]}, workflow.Lost, "")
	default:
		m.CrashAt(1 + m.rng.IntN(4))
	}
}

func (m *queueModel) newTimer() int {
	m.timers++
	return m.timers
}

func (j *modelJob) hasExpired(now time.Time) bool {
	return !j.Deadline.IsZero() && !j.Deadline.After(now)
}

func (m *queueModel) addJob() {
	m.added++
	j := &modelJob{due: m.Now(), place: m.added}
	j.ID = fmt.Sprint(m.added)
	j.Request, j.Tag = j.ID, j.ID
	j.Group = modelGroups[min(m.rng.IntN(6), 3)]
	if !m.limits.Ordered {
		j.Priority = m.rng.IntN(7)/3 - 1
	}
	if !m.limits.Ordered && m.rng.IntN(4) == 0 {
		j.At = m.Now().Add(time.Duration(m.rng.IntN(4000)-1000) * time.Millisecond)
		j.due = j.At
	}
	if holder := m.pick(func(j *modelJob) bool { return j.attempts > 0 || m.rng.IntN(4) == 0 }); holder != nil && m.rng.IntN(3) == 0 {
		m.repeat(holder)
		m.supersede(holder, j)
	} else {
		if m.rng.IntN(4) == 0 {
			j.Deadline = j.due.Add(time.Duration(1001+m.rng.IntN(6000)) * time.Millisecond)
			j.deadlineTimer = m.newTimer()
		}
		m.jobs = append(m.jobs, j)
	}
	if m.rng.IntN(2) == 0 {
		j.Reply = "Hear"
		queueDo(m.queueRig, assign, j.textJob)
	} else {
		queueDo(m.queueRig, chores.Add, j.textJob)
	}
}

// repeat makes the calls with a job's ID that must change nothing.
func (m *queueModel) repeat(holder *modelJob) {
	queueRefuses(m.queueRig, chores.Add, textJob{ID: holder.ID, Request: "another"}, workflow.Taken, "")
	same := textJob{ID: holder.ID, Request: cmp.Or(holder.follower, holder).Request}
	if holder.dead {
		queueRefuses(m.queueRig, chores.Add, same, workflow.Taken, "dead")
	} else {
		queueDo(m.queueRig, chores.Add, same)
	}
}

// supersede gives j the ID of the holder.
func (m *queueModel) supersede(holder, j *modelJob) {
	j.ID = holder.ID
	j.IfTaken = []workflow.IfTaken{workflow.Replace, workflow.Follow}[m.rng.IntN(2)]
	if m.rng.IntN(2) == 0 {
		j.Group = holder.Group
	}
	if holder.follower != nil {
		j.takePlace(holder.follower)
		m.remove(holder.follower, string(workflow.Canceled))
	}
	holder.follower = j
	holder.replaced = holder.replaced || j.IfTaken == workflow.Replace
	if holder.dead || holder.attempts == 0 || (holder.replaced && holder.lease == nil) {
		j.takePlace(holder)
		turn := m.rivals[j.Group]
		m.end(holder, string(workflow.Canceled))
		if turn != nil {
			m.rivals[j.Group] = turn
		}
	}
}

func (j *modelJob) takePlace(old *modelJob) {
	if j.Group == old.Group {
		j.place = old.place
	}
}

func (m *queueModel) takeJobs(most int) {
	leases := queueDo(m.queueRig, chores.Take, workflow.Take{Max: most})
	for _, l := range leases {
		j := m.head(l.Group)
		if m.paused || j == nil || j.Request != l.Request || l.Attempt != j.attempts+1 {
			m.t.Fatalf("%+v has started, but %+v is next; paused: %t", l, j, m.paused)
		}
		if !j.Deadline.IsZero() && l.Until.After(j.Deadline) {
			m.t.Fatalf("%+v outlasts the deadline of %+v", l, j)
		}
		if m.limits.Ordered {
			m.current[j.Group] = j
		}
		m.checkTurn(j)
		j.lease = &l
		j.leaseTimer = m.newTimer()
		j.attempts++
		m.checkLimit(j.Group)
		m.checkLimit(wholeQueue)
		delete(m.rivals, j.Group)
		m.updateRivals()
	}
	if len(leases) > most || (len(leases) < most && !m.paused && m.hasRoom(wholeQueue) && len(m.rivals) > 0) {
		m.t.Fatalf("%d of %d jobs have started, while %d groups could start one", len(leases), most, len(m.rivals))
	}
}

func (m *queueModel) checkTurn(j *modelJob) {
	if m.limits.Ordered && slices.ContainsFunc(m.jobs, func(j *modelJob) bool { return j.Priority != 0 }) {
		clear(m.rivals) // a job from before the deployment may have lent its priority to its group
	}
	for group, r := range m.rivals {
		if r.priority > j.Priority || (r.priority == j.Priority && slices.Contains(r.started, j.Group)) {
			m.t.Fatalf("%+v has overtaken the group %q: %+v", j, group, r)
		}
		if r.priority == j.Priority {
			r.started = append(r.started, j.Group)
		}
	}
}

func (m *queueModel) checkLimit(group string) {
	l := m.limit(group)
	if l.Running != 0 && m.running(group) > l.Running {
		m.t.Fatalf("%d jobs of %q are running, limit %d", m.running(group), group, l.Running)
	}
	for i, at := range m.starts[group] {
		later := len(m.starts[group]) - i
		if l.Starts != 0 && m.Now().Sub(at)+200*time.Millisecond < time.Duration(later)*l.Per/time.Duration(l.Starts) {
			m.t.Fatalf("%d jobs of %q have started in %v, limit %+v", later+1, group, m.Now().Sub(at), l)
		}
	}
	m.starts[group] = append(m.starts[group], m.Now())
	m.latest[group] = m.Now()
}

// pick returns a random job that meets the condition, or nil.
func (m *queueModel) pick(condition func(*modelJob) bool) *modelJob {
	for _, i := range m.rng.Perm(len(m.jobs)) {
		if condition(m.jobs[i]) {
			return m.jobs[i]
		}
	}
	return nil
}

func (m *queueModel) useLease() {
	j := m.pick(func(j *modelJob) bool { return j.lease != nil })
	if j == nil {
		return
	}
	switch token := j.lease.Token; m.rng.IntN(8) {
	case 0:
		if until := queueDo(m.queueRig, chores.Extend, token); !until.Equal(j.lease.Until) {
			j.lease.Until, j.leaseTimer = until, m.newTimer()
		}
	case 1:
		queueDo(m.queueRig, chores.Finish, textOutcome{Token: token, Fault: &workflow.Fault{Refusal: "NO"}})
		m.end(j, "NO")
	case 2:
		queueDo(m.queueRig, chores.Finish, textOutcome{Token: token, Fault: &workflow.Fault{Message: "try again"}})
		m.fail(j, m.Now())
	case 3:
		queueDo(m.queueRig, chores.Interrupt, j.ID)
		m.fail(j, m.Now())
	case 4:
		queueDo(m.queueRig, chores.Finish, textOutcome{Token: token, Fault: &workflow.Fault{Message: "busy"}, Later: time.Second})
		m.requeue(j, m.Now(), time.Second)
	default:
		m.finish(*j.lease)
		m.remove(j, "did "+j.Request)
	}
}

func (m *queueModel) endLease(j *modelJob) {
	if j.lease != nil {
		m.stale = append(m.stale, j.lease.Token)
		j.lease = nil
	}
}

func (m *queueModel) fail(j *modelJob, at time.Time) {
	j.failures++
	m.requeue(j, at, m.limits.Retries.Longest)
}

// requeue makes a job wait for its next attempt, if it may have one.
func (m *queueModel) requeue(j *modelJob, at time.Time, delay time.Duration) {
	m.endLease(j)
	j.due = at.Add(delay)
	switch {
	case j.hasExpired(at):
		m.end(j, string(workflow.TimedOut))
	case j.replaced:
		m.end(j, string(workflow.Canceled))
	case j.failures == m.limits.Retries.Attempts:
		m.end(j, "")
	}
}

// end ends a job that has failed for good.
func (m *queueModel) end(j *modelJob, refusal string) {
	m.endLease(j)
	j.dead = true
	delete(m.rivals, j.Group)
	if j.Reply != "" || j.follower != nil {
		m.remove(j, refusal)
	}
}

func (m *queueModel) remove(j *modelJob, heard string) {
	m.endLease(j)
	m.jobs = slices.DeleteFunc(m.jobs, func(other *modelJob) bool { return other == j })
	if j.Reply != "" {
		m.ended[j.Tag] = heard
	}
	if m.current[j.Group] == j {
		delete(m.current, j.Group)
	}
	if j.follower != nil {
		if m.limits.Ordered && (j.replaced || heard != "did "+j.Request) {
			j.follower.takePlace(j)
		}
		m.jobs = append(m.jobs, j.follower)
	}
}

// timer returns the time and the number of the job's next timer. The time is zero if it has none.
func (j *modelJob) timer() (time.Time, int) {
	if j.lease != nil {
		return j.lease.Until, j.leaseTimer
	}
	return j.Deadline, j.deadlineTimer
}

func (m *queueModel) pass(d time.Duration) {
	m.Advance(d)
	for {
		due := slices.DeleteFunc(slices.Clone(m.jobs), func(j *modelJob) bool {
			at, _ := j.timer()
			return j.dead || at.IsZero() || at.After(m.Now())
		})
		if len(due) == 0 {
			return
		}
		j := slices.MinFunc(due, func(a, b *modelJob) int {
			at, n := a.timer()
			other, k := b.timer()
			return cmp.Or(at.Compare(other), n-k)
		})
		at, _ := j.timer()
		m.fail(j, at)
	}
}

func (m *queueModel) repair() {
	j := m.pick(func(j *modelJob) bool { return j.dead || (j.lease == nil && m.rng.IntN(4) == 0) })
	if j == nil {
		return
	}
	wasCurrent := m.current[j.Group] == j
	m.remove(j, string(workflow.Canceled))
	delete(m.rivals, j.Group)
	if !j.dead || m.rng.IntN(3) == 0 {
		queueDo(m.queueRig, chores.Drop, j.ID)
		return
	}
	queueDo(m.queueRig, chores.Retry, j.ID)
	j = &modelJob{textJob: j.textJob, due: m.Now(), place: j.place, attempts: j.attempts, deadlineTimer: m.newTimer()}
	if !m.limits.Ordered {
		m.added++
		j.place = m.added
	}
	if j.hasExpired(m.Now()) {
		j.Deadline = time.Time{}
	}
	m.jobs = append(m.jobs, j)
	if wasCurrent {
		m.current[j.Group] = j
	}
}

func (m *queueModel) override() {
	group, o := wholeQueue, workflow.Override{}
	if m.rng.IntN(3) > 0 {
		group = modelGroups[m.rng.IntN(len(modelGroups))]
		o.Group = &group
	}
	delete(m.overrides, group)
	delete(m.starts, group)
	if m.rng.IntN(2) == 0 {
		o.Limit = new(m.randomLimit())
		m.overrides[group] = *o.Limit
	}
	queueDo(m.queueRig, chores.SetLimit, o)
}

func (m *queueModel) check() {
	m.updateRivals()
	running, dead := m.running(wholeQueue), 0
	all := len(m.jobs)
	for _, j := range m.jobs {
		if j.follower != nil {
			all++
		}
		if j.dead {
			dead++
		}
	}
	m.counts(all-running-dead, running, dead)
}

// drain ends all jobs, and checks what the boss has heard, and that nothing is left.
func (m *queueModel) drain() {
	m.paused = false
	queueDo(m.queueRig, chores.Pause, false)
	for len(m.jobs) > 0 {
		m.takeJobs(4)
		m.useLease()
		m.pass(300 * time.Millisecond)
		m.check() // a job that has become due can change its group's priority
		m.repair()
		m.check()
	}
	for group := range m.overrides {
		o := workflow.Override{Group: &group}
		if group == wholeQueue {
			o.Group = nil
		}
		queueDo(m.queueRig, chores.SetLimit, o)
	}
	m.Advance(3 * time.Minute)
	m.CrashAt(0)
	var wrong error
	for _, done := range m.boss().Heard {
		if done.Fault != nil {
			done.Reply = done.Fault.Refusal
		}
		if want, ok := m.ended[done.Tag]; !ok || done.Reply != want {
			wrong = errors.Join(wrong, fmt.Errorf("the boss has heard %+v, want %q (%t)", done, want, ok))
		}
		delete(m.ended, done.Tag)
	}
	if queues := m.listed(); wrong != nil || len(m.ended) > 0 || len(queues) > 0 {
		m.t.Errorf("%v\nunheard: %v\nqueues: %v", wrong, m.ended, queues)
	}
}
