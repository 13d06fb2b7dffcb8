package workflow

import (
	"context"
	"sync"
	"time"

	"github.com/quern-io/quern/grains"
)

// The weights are estimates in bytes.
const (
	operationWeight = 1 << 10
	branchWeight    = 16 << 10
	minCachedWeight = 16 << 10 // a lighter execution is cheap to replay
	cacheIdleTime   = time.Minute
)

// cache keeps the parked executions of one kind's active runs, within the memory budgets of their nodes. Each
// can be taken once, with the ticket that put has returned. The cache discards an execution after cacheIdleTime,
// or when its node stops.
type cache struct {
	mu      sync.Mutex
	entries map[uint64]cached // by ticket
	last    uint64            // the latest ticket
}

type cached struct {
	execution *execution
	release   func()
}

// put adds an execution. It returns 0 if the node has no room.
func (c *cache) put(t *grains.Turn, x *execution) (ticket uint64) {
	unreserve := t.Reserve(x.weight + x.results + (x.branches+1)*branchWeight)
	if unreserve == nil {
		return 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last++
	ticket = c.last
	idle, cancel := context.WithTimeout(t.Lifetime(), cacheIdleTime)
	stop := context.AfterFunc(idle, func() { c.take(ticket).discard() })
	c.entries[ticket] = cached{x, func() {
		stop()
		cancel()
		unreserve()
	}}
	return ticket
}

// take removes the execution with the given ticket, and returns it. It returns nil if there is none.
func (c *cache) take(ticket uint64) *execution {
	if ticket == 0 {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	entry, ok := c.entries[ticket]
	if ok {
		delete(c.entries, ticket)
		entry.release()
	}
	return entry.execution
}

// isDormant reports whether the run only sleeps, for longer than the cache would keep it.
func (x *execution) isDormant(now int64) bool {
	for _, op := range x.inFlight {
		if op.Type != typeSleep || op.Due < now+cacheIdleTime.Milliseconds() {
			return false
		}
	}
	return !x.stale && len(x.unsent) == 0
}
