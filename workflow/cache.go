package workflow

import (
	"container/list"
	"context"
	"sync"
	"time"
)

// The weights are estimates in bytes.
const (
	operationWeight = 1 << 10
	branchWeight    = 16 << 10
	minCachedWeight = 32 << 10 // a lighter execution is cheap to replay
	maxCacheWeight  = 256 << 20
	cacheIdleTime   = time.Minute
)

// cache keeps the parked executions of one kind's active runs. Each can be taken once, with the ticket that put
// has returned. The cache discards an execution after cacheIdleTime, when its node stops, or to make room.
type cache struct {
	mu      sync.Mutex
	tickets map[uint64]*list.Element
	entries list.List // of *cached, oldest first
	weight  int
	last    uint64 // the latest ticket
}

type cached struct {
	execution *execution
	ticket    uint64
	weight    int
	unwatch   func()
}

// put adds an execution, even if it alone exceeds maxCacheWeight.
func (c *cache) put(node context.Context, x *execution) (ticket uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	weight := x.weight + x.results + (x.branches+1)*branchWeight
	for c.entries.Len() > 0 && c.weight+weight > maxCacheWeight {
		go c.remove(c.entries.Front()).discard() // that runs the deferred code of another run
	}
	c.last++
	ticket = c.last
	idle, cancel := context.WithTimeout(node, cacheIdleTime)
	stop := context.AfterFunc(idle, func() { c.take(ticket).discard() })
	unwatch := func() {
		stop()
		cancel()
	}
	if c.tickets == nil {
		c.tickets = make(map[uint64]*list.Element)
	}
	c.tickets[ticket] = c.entries.PushBack(&cached{execution: x, ticket: ticket, weight: weight, unwatch: unwatch})
	c.weight += weight
	return ticket
}

// take removes the execution with the given ticket, and returns it. It returns nil if there is none.
func (c *cache) take(ticket uint64) *execution {
	if ticket == 0 {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if element := c.tickets[ticket]; element != nil {
		return c.remove(element)
	}
	return nil
}

// remove requires the lock.
func (c *cache) remove(element *list.Element) *execution {
	entry, _ := c.entries.Remove(element).(*cached)
	delete(c.tickets, entry.ticket)
	c.weight -= entry.weight
	entry.unwatch()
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
