package routing

import (
	"container/list"
	"time"

	"github.com/quern-io/quern/internal/sys/backoff"
)

// largeBacklog is the number of jobs above which a backlog backs off as a whole.
const largeBacklog = 8

// A backlog holds the jobs of one shard in the retry queue. It is guarded by retryQueue.mu.
//
// Waiting must cost much less than serving, or a backlog would take the processors that the shard needs to recover.
// So a large backlog is examined at growing intervals, and while its destination refuses, only one job tries each time.
type backlog struct {
	jobs list.List // of *job, oldest first; never empty

	to        destination   // at the last check
	pause     time.Duration // the interval that ends at examineAt
	examineAt time.Time
	// refusesUntil is how long the destination is expected to refuse. It must expire, because a job that is
	// accepted may get no reply for a long time.
	refusesUntil time.Time
}

// A destination is the node to which the jobs of a shard would go. It is zero if there is none.
type destination struct {
	node  string // as in job.refusedBy
	epoch uint64
}

// push appends a job.
func (b *backlog) push(j *job) *list.Element {
	if until := j.retryAt.Add(2 * maxRetryDelay); until.After(b.refusesUntil) {
		b.refusesUntil = until
	}
	return b.jobs.PushBack(j)
}

// hurry makes the next check examine the jobs.
func (b *backlog) hurry() { b.pause, b.examineAt = 0, time.Time{} }

// check returns the jobs that should be routed now, and those whose time has run out.
func (b *backlog) check(to destination, now time.Time) (ready, late []*job) {
	large := b.jobs.Len() > largeBacklog
	if to != b.to || !large {
		b.to = to
		b.hurry()
	}
	if now.Before(b.examineAt) {
		return nil, nil
	}
	b.pause = backoff.Grow(b.pause, retryPoll, maxRetryDelay)
	b.examineAt = now.Add(b.pause)

	repeats := b.jobs.Len() // the number of jobs that may return to a destination that has refused them
	if large && now.Before(b.refusesUntil) {
		repeats = 1
	}
	reachable := to != destination{}
	for e := b.jobs.Front(); e != nil; e = e.Next() {
		j, _ := e.Value.(*job)
		refused := to == destination{j.refusedBy, j.refusedEpoch}
		switch {
		case j.canceled(), reachable && !refused:
			ready = append(ready, j)
		case reachable && repeats > 0 && !now.Before(j.retryAt):
			repeats--
			ready = append(ready, j)
		case !now.Before(j.retryUntil):
			late = append(late, j)
		}
	}
	return ready, late
}
