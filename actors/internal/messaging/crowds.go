package messaging

import (
	"container/heap"
	"maps"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/kind"
)

// Crowds spreads the tasks and slow handlers of a node that the same limit has told "not now". If all of them returned at
// the time that it has named, each that passes would cost a try of all the others.
//
// So only a few return then. The others get times up to the one at which half of the crowd should have passed, at the rate
// that has been observed. The limit thus gets a few tries for each pass. Their times are stored, and cannot be corrected,
// so a rate is trusted only for a period that grows with the evidence. A limit that has been closed for long may
// open at any time, so that period is also bounded by the delays that the limit names.
//
// The zero value is empty. The methods may be called concurrently.
type Crowds struct {
	n atomic.Int32 // the size of the table, which is usually 0

	mu      sync.Mutex // protects the fields below
	limits  map[kind.Limit]*crowd
	sweepAt int64
}

// crowd describes the waiters of one limit. Its times are in Unix milliseconds.
type crowd struct {
	returns returnTimes // one for each waiter
	last    int64       // the latest of those times
	// first is the time of the waiter that returns exactly, so that the next free place is taken at once.
	first int64
	// passes counts the calls that have succeeded since a time.
	passes, since int64
	longest       int64   // the longest time that a waiter may need
	turn          float64 // in [0, 1); it places the next waiter
}

const (
	// smallCrowd is the number of waiters up to which all return exactly.
	smallCrowd = 8
	// minPeriod is the least time in milliseconds that each waiter may be assumed to need.
	minPeriod = int64(time.Second / time.Millisecond)
	// maxTrust is the largest ratio of a delay to the time for which a rate has been observed.
	maxTrust = 100
	// Once a crowd has had manyPasses in more than crowdMemory milliseconds, the earlier half of them is forgotten.
	manyPasses  = 1000
	crowdMemory = int64(time.Minute / time.Millisecond)
	// crowdGrace is the time in milliseconds for which a crowd outlasts the return of its last waiter.
	crowdGrace = int64(10 * time.Second / time.Millisecond)
)

// Passed implements kind.LimitObserver.
func (cs *Crowds) Passed(limit kind.Limit) {
	if cs.n.Load() == 0 {
		return
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	c := cs.limits[limit]
	if c == nil {
		return
	}
	c.passes++
	heap.Pop(&c.returns)
	if len(c.returns) == 0 {
		delete(cs.limits, limit)
		cs.n.Store(int32(len(cs.limits)))
	}
}

// Delay returns how long a waiter must wait that a limit has asked to return after the given delay. The result is no shorter.
func (cs *Crowds) Delay(limit kind.Limit, now int64, asked time.Duration) time.Duration {
	return cs.delay(limit, now, asked, max(asked.Milliseconds(), minPeriod))
}

// DelayBriefly is like Delay for waiters that may each wait for something else. A few of them return in every second.
func (cs *Crowds) DelayBriefly(limit kind.Limit, now int64, asked time.Duration) time.Duration {
	return cs.delay(limit, now, asked, minPeriod/2)
}

// delay assumes that each waiter needs at most the given milliseconds.
func (cs *Crowds) delay(limit kind.Limit, now int64, asked time.Duration, each int64) time.Duration {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	c, due := cs.crowdAt(limit, now), now+asked.Milliseconds()
	if len(c.returns) > 0 && c.returns[0] <= now { // this is probably that waiter
		heap.Pop(&c.returns)
	}
	c.longest = max(c.longest, each)
	extra := int64(0)
	if c.first <= now || due < c.first-asked.Milliseconds() {
		c.first = due
	} else if len(c.returns) >= smallCrowd {
		extra = c.spread(now)
	}
	heap.Push(&c.returns, due+extra)
	c.last = max(c.last, due+extra)
	return time.UnixMilli(extra).Add(asked).Sub(time.UnixMilli(0)) // Sub saturates
}

// crowdAt returns the crowd of a limit, which may be new.
func (cs *Crowds) crowdAt(limit kind.Limit, now int64) *crowd {
	if now >= cs.sweepAt {
		cs.sweepAt = now + crowdGrace
		maps.DeleteFunc(cs.limits, func(_ kind.Limit, c *crowd) bool { return c.last+crowdGrace < now })
	}
	if cs.limits == nil {
		cs.limits = make(map[kind.Limit]*crowd)
	}
	c := cs.limits[limit]
	if c == nil {
		c = &crowd{since: now}
		cs.limits[limit] = c
	}
	cs.n.Store(int32(len(cs.limits)))
	return c
}

// spread returns the milliseconds by which the next waiter returns late.
func (c *crowd) spread(now int64) int64 {
	if c.passes >= manyPasses && now-c.since > crowdMemory {
		c.passes /= 2
		c.since += (now - c.since) / 2
	}
	observed, passes := float64(max(0, now-c.since)), float64(c.passes)
	half := float64(len(c.returns)) / 2
	period := min(observed*min((1+passes)*(1+passes), maxTrust), half*float64(c.longest))
	if c.passes > 0 {
		period = min(period, half*observed/passes)
	}
	_, c.turn = math.Modf(c.turn + math.Phi) // any number of such steps are evenly spaced
	return int64(c.turn * period)
}

// returnTimes implements heap.Interface.
type returnTimes []int64

func (r *returnTimes) Len() int           { return len(*r) }
func (r *returnTimes) Less(i, j int) bool { return (*r)[i] < (*r)[j] }
func (r *returnTimes) Swap(i, j int)      { (*r)[i], (*r)[j] = (*r)[j], (*r)[i] }

func (r *returnTimes) Push(x any) {
	at, _ := x.(int64)
	*r = append(*r, at)
}

func (r *returnTimes) Pop() any {
	*r = (*r)[:len(*r)-1]
	return nil
}
