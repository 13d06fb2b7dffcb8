package workflow

import (
	"context"
	"maps"
	"sync"

	"github.com/quern-io/quern/grains"
)

// A queue counts a start when it creates the task, but the node may hold tasks back, and then begin them all at once:
// after a restart, a move or a block, or if its slots were full. So the attempts check the rates once more as they
// begin. They all run on the queue's node, so memory is enough. An attempt that comes too early returns to the queue.
//
// The messages that begin runs can be held back too, and runs share no memory. So the queue first pings the run's key,
// and checks the rates once more when it has the answer.

// rateSlack is the least number of microseconds by which an attempt may be early, because the previous one was late.
const rateSlack = paceBurst + 200_000

// jobRates has the microseconds between two starts of a queue, and of the group with the given name. 0 is no limit.
type jobRates struct {
	Total, Group int64  `json:",omitempty"`
	Name         string `json:",omitempty"`
}

// ratesOf returns the rates that apply to a job, or nil if there are none.
func (q *queueTurn) ratesOf(j *jobState) *jobRates {
	total, group := q.totalLimit().gap(), q.groupLimit(j.Group).gap()
	if total == 0 && group == 0 {
		return nil
	}
	return &jobRates{Total: total, Group: group, Name: j.Group}
}

// startLog has the paces of the attempts that a queue has really begun on this node.
type startLog struct {
	mu       sync.Mutex // guards the fields below
	total    pace
	groups   map[string]pace
	attempts map[string]loggedStart // the recent ones, by their tokens
	sweepAt  int                    // the length of attempts at which the old ones are removed
}

// loggedStart is an attempt that has given its group a pace, which matters until the given time.
type loggedStart struct {
	group       string
	pace, until pace
}

var startLogs = grains.NewLocal(func(context.Context, string) (*startLog, error) {
	return &startLog{groups: make(map[string]pace), attempts: make(map[string]loggedStart)}, nil
}, nil)

// admit reports whether an attempt may begin, and then counts it. r may be nil.
func (r *jobRates) admit(t *grains.TaskTurn, token string) bool {
	if r == nil {
		return true
	}
	b, err := startLogs.Of(t)
	if err != nil { // the attempt's context has ended
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, counted := b.attempts[token]; counted { // a test world runs each attempt twice
		return true
	}
	now := pace(t.Began().UnixMicro())
	total, fitsTotal := b.total.follow(pace(r.Total), now)
	group, fitsGroup := b.groups[r.Name].follow(pace(r.Group), now)
	if !fitsTotal || !fitsGroup {
		return false
	}
	b.sweep(now)
	b.total = total
	b.groups[r.Name] = group
	b.attempts[token] = loggedStart{group: r.Name, pace: group, until: group + pace(r.Group)}
	return true
}

// follow returns the pace after another start, and reports whether that start keeps the gap closely enough.
func (p pace) follow(gap, now pace) (next pace, fits bool) {
	if gap == 0 {
		return now, true
	}
	slack := max(rateSlack, gap/10)
	if p > now+slack { // an import has set the time back
		return now, true
	}
	next = max(p+gap, now)
	return next, next-now <= slack
}

// sweep removes the attempts and the groups that no longer affect a rate, whenever the number of attempts has doubled.
func (b *startLog) sweep(now pace) {
	if len(b.attempts) < b.sweepAt {
		return
	}
	maps.DeleteFunc(b.attempts, func(_ string, a loggedStart) bool {
		if a.until < now && b.groups[a.group] == a.pace {
			delete(b.groups, a.group)
		}
		return a.until < now
	})
	b.sweepAt = 2*len(b.attempts) + queueBatch
}

// pingRun sends a job check that the job's run refuses. The job has a lease meanwhile, so that it starts
// again if the refusal is lost.
func (q *queueTurn) pingRun(j *jobState) {
	j.Attempt--
	j.Pinging = true
	q.sendCheck(q.workflow, j.ID, jobCheck{ID: j.Token, Tag: pingTag})
	q.setTimer(&j.Timer, q.now+queueCheck, queueTimer{Of: timerLease, Name: j.ID})
	q.running.Put(q.t, j.ID, *j)
}

// pingReturned begins the run of a job, if it may begin now.
func (q *queueTurn) pingReturned(token string) {
	j, ok := q.attemptOf(token)
	if !ok || !j.Pinging {
		return
	}
	g, now := q.group(j.Group), pace(q.now*1000)
	total, fitsTotal := q.s.Begun.follow(pace(q.totalLimit().gap()), now)
	group, fitsGroup := g.Begun.follow(pace(q.groupLimit(j.Group).gap()), now)
	if !fitsTotal || !fitsGroup || q.s.Paused || q.workflow == "" || q.whyStopped(j) != nil {
		q.recall(j)
		return
	}
	q.s.Begun, g.Begun = total, group
	q.groups.Put(q.t, j.Group, g)
	q.stopTimer(&j.Timer)
	j.Attempt++
	j.Pinging = false
	body, _ := q.bodies.Get(q.t, j.ID)
	q.startRun(j, body)
}

// recall returns a job whose run has only been pinged to its place in the queue, or ends it if it has been stopped.
func (q *queueTurn) recall(j *jobState) {
	q.release(j)
	q.enqueue(j, q.now)
	if q.whyStopped(j) != nil {
		q.stop(j)
	}
}
