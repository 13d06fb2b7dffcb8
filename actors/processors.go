package actors

import (
	"strings"
	"time"

	"github.com/quern-io/quern/actors/internal/overload"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/op"
)

// queuedCall is a call that waits for a processor, and keeps its grains resident. It implements overload.Queued.
type queuedCall call

func (q *queuedCall) Gone() bool              { return (*call)(q).abandoned() || op.Gone(q.done) }
func (q *queuedCall) Place() *overload.Number { return &q.place }
func (q *queuedCall) Deadline() time.Duration { return time.Duration(q.deadline) }
func (q *queuedCall) IsTimer() bool           { _, is := q.work.(*inboxTimer); return is }

func (q *queuedCall) Shed() {
	(*call)(q).release()
	(*call)(q).complete(overload.ErrShed)
}

// processorHost implements overload.Host.
type processorHost struct{ *activation }

func (processorHost) Elapsed() time.Duration { return time.Since(clockOrigin) }
func (h processorHost) Drive(event func())   { h.postAndHost(event, true) }

func (h processorHost) Grant(q *queuedCall) time.Duration {
	q.granted = true
	h.owner.box.ready.push((*call)(q))
	return h.cost((*call)(q))
}

// Overtakes keeps a message behind the calls that have waited for the same grain; see mail_inbox.go.
func (h processorHost) Overtakes(message *queuedCall) bool {
	g := h.residents.lookup(message.kindIndex, message.key)
	if !(*call)(message).takesMessage() || g == nil || g.extra == nil || g.extra.pins == 0 {
		return false
	}
	return h.processors.Calls().Contains(func(q *queuedCall) bool { return q.grain == g && q.arrival.number != 0 })
}

// cost returns the estimated time of a call's handlers, or 0 if the call need not wait for a processor. The
// built-in methods, which include the commands of operators, never do.
func (h processorHost) cost(c *call) (cost time.Duration) {
	node := &h.owner.rt.overload
	named, ok := c.command.(interface{ GetMethod() string })
	if !h.owner.ownership.is(serving) || c.finished || (ok && strings.HasPrefix(named.GetMethod(), "$")) {
		return 0
	}
	if c.txn != nil {
		for i := range c.txn.participants {
			p := &c.txn.participants[i]
			if p.hold != 0 && node.Costly(p.kindIndex) { // it has already waited for a processor, and now holds grains
				return 0
			}
			cost = max(cost, node.Cost(p.kindIndex))
		}
		return cost
	}
	delivers := c.work != nil && classOf(c) == overload.Messages && c.needs&needsGrain == 0 // see mail.deliver
	precedes := c.takesMessage() && c.arrival.number != 0                                   // see mail.runEarlierFirst
	if delivers || precedes {
		return 0
	}
	return node.Cost(c.kindIndex)
}

// turnCost returns the estimated time of a transaction's costly handlers together.
func (r *Runtime) turnCost(t *transaction) (cost time.Duration) {
	if !r.overload.Active() {
		return 0
	}
	for i := range t.participants {
		p := &t.participants[i]
		cost += time.Duration(len(p.steps)) * r.overload.Cost(p.kindIndex)
	}
	return cost
}

func (r *Runtime) hasLongHandlers() bool { return r.overload.MaxCost() >= longHandler }

// awaitBacklog waits behind the other costly transactions that want to borrow the shard, and returns overload.ErrShed
// if that has taken too long. Either way, leaveBacklog must follow. The caller must not be running any shard.
func (s *shard) awaitBacklog(since, deadline time.Duration) error {
	s.rt.overload.AddWaiting(1)
	s.box.costlyBorrower <- struct{}{}
	if !s.rt.overload.Keeps(time.Since(clockOrigin), since, deadline) {
		return overload.ErrShed
	}
	return nil
}

func (s *shard) leaveBacklog() {
	<-s.box.costlyBorrower
	s.rt.overload.AddWaiting(-1)
}

func classOf(c *call) overload.Class {
	_, prepares := c.work.(*holdCall)
	_, visits := c.command.(*kind.Visit)
	if visits || (c.work != nil && !prepares) {
		return overload.Messages
	}
	return overload.Calls
}

// reset passes the calls to the next activation.
func (h processorHost) reset() {
	var all waitQueue
	h.processors.Clear(func(q *queuedCall) { all.add(&h.owner.waiting, (*call)(q)) })
	h.owner.ownership.deferAll(&all)
}

// Queued implements timers.Shard.
func (h timerHost) Queued() int {
	n := h.processors.Timers()
	count := func(c *call) bool {
		switch c.work.(type) {
		case *inboxTimer, *dueTimer:
			n++
		}
		return true
	}
	for c := h.owner.box.ready.first; c != nil; c = c.next {
		count(c)
	}
	h.gate.stalledCalls(count)
	return n
}
