package actors

import (
	"cmp"
	"slices"

	"github.com/quern-io/quern/internal/wire/op"
)

// The calls of user-defined kinds wait for any change of their grain, and each group of them is a group. A change
// wakes only the first call of a group. If that call ends, it wakes the next one. If it waits again, so would the
// others. A woken call thus stands for its whole group, and while there is one, a change wakes no other.

// awaitChange parks a call whose turn has been undone.
func (wt *waits) awaitChange(g *grain, c *call, wait *Parked) {
	s, p := wt.shard, &c.parking
	if c.finished { // the handler has run off the shard
		client := c.client
		wt.restartSlow(c)
		c.client = client
	}
	refused := wt.parkRefusal(p.call != nil)
	if c.short {
		refused = errSlow
	} else if c.givenUp() || op.Gone(c.done) {
		refused = errGivenUp
	}
	if refused != nil {
		c.complete(refused)
		return
	}
	c.rewind(s.rt)
	c.arrival = arrival{}
	c.waitUntil = 0
	c.began = 0 // the wait is no part of the method's reply time
	first, seq := p.woken && p.grain == g && p.groupName == wait.Waiter, p.seq
	if !first {
		c.wakeNext()
	}
	wt.park(g, c, wait.Waiter)
	wt.parked.byTimeout.Add(&p.timeout, c, p.since+wait.For)
	if first {
		p.seq = seq
		p.group.calls.moveToFront(c)
	}
}

// changed wakes the groups of a grain, if its kind is user-defined.
func (wt *waits) changed(g *grain) {
	if g.kind.detaches && g.extra != nil && len(g.extra.waiters) > 0 {
		wt.wakeGroups(g)
	}
}

// wakeGroups wakes the groups in the order in which their first calls have arrived, because they may compete.
func (wt *waits) wakeGroups(g *grain) {
	firsts := make([]*call, 0, 8)
	for _, w := range g.extra.waiters {
		if w.asleep() {
			firsts = append(firsts, w.calls.first())
		}
	}
	slices.SortFunc(firsts, func(a, b *call) int { return cmp.Compare(a.parking.seq, b.parking.seq) })
	for _, c := range firsts {
		wt.wake(c)
	}
}

// asleep reports whether no call of a group is awake.
func (w *waiters) asleep() bool { return w.n == w.calls.len() }

// wakeFirst wakes the first call of a group, which may be nil, unless one of its calls is awake.
func (wt *waits) wakeFirst(w *waiters) {
	if w != nil && w.asleep() {
		wt.wake(w.calls.first())
	}
}

// wakeNext wakes the next call of the group that a woken call has left.
func (c *call) wakeNext() {
	p := &c.parking
	if !p.woken || !p.grain.kind.detaches || p.grain.extra == nil {
		return
	}
	if p.grain.is(busy) { // a woken call that runs off the shard is in no group, but still stands for its group
		other := p.grain.extra.slow.call
		if other != c && other.parking.woken && other.parking.groupName == p.groupName {
			return
		}
	}
	p.activation.waits.wakeFirst(p.grain.extra.waiters[p.groupName])
}
