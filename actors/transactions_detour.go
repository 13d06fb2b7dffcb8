package actors

import (
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/txn"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// A transaction that cannot borrow its shards at once takes a detour, during which its call is in no list:
//
//   - If a shard is busy, a goroutine queues for the shards one after another, and keeps each that it gets. A node
//     has only one such goroutine at a time. Nothing else waits for a shard while it has one, so there is no deadlock.
//   - If a grain is not ready, a work waits in the grain's shard, in the same queues as any call. When its
//     turn comes, it keeps that shard, so that nothing can take the grain first.
//
// Either way, the goroutine that has the shards gives the call its next turn itself. If a detour fails, the
// transaction uses holds, which also report the cause.

const (
	// maxDetours is the number of detours, beyond one for each grain, after which a transaction uses holds.
	maxDetours = 16
	// loanPatience limits the wait for the busy shards of one transaction, because others wait behind it. The
	// second limit applies while some handlers are known to take long.
	loanPatience       = 200 * time.Millisecond
	costlyLoanPatience = 5 * time.Millisecond
)

// tables says what must be loaded with a borrowed grain.
type tables struct{ guards, inbox, receipts bool }

func tablesOf(c *call, p *party) tables {
	needed := tables{inbox: p.sends}
	for _, step := range p.steps {
		st := &c.steps[step]
		needed.guards = needed.guards || st.Guard != nil
		needed.receipts = needed.receipts || (st.Call != nil && c.idempotencyKey != "")
	}
	return needed
}

// missing reports whether a call has to wait among the grain's load waiters. It queues the reads.
func (needed tables) missing(s *shard, g *grain) bool {
	loads := s.residents.needsLoad(g, needed.guards, needed.inbox)
	return (needed.receipts && s.dedup.mayBePurging(g)) || loads
}

// detour is one detour. It may touch its transaction's mutable fields only while it runs the home.
type detour struct {
	txn *transaction
	try uint64

	// These fields describe the wait for a grain.
	needed tables
	place  *storev1.Attempt // in the grain's line
	limit  int64            // the transaction's deadline
	lent   bool             // the grain's shard has been lent to the detour
}

func (tx *transactions) beginDetour(t *transaction) *detour {
	t.detours++
	tx.beginTry(t)
	return &detour{txn: t, try: t.leave(), limit: t.deadline}
}

// awaitShards gives a call its next turn once all its shards have been borrowed, beginning with a busy one.
func (tx *transactions) awaitShards(c *call, busy *shard) {
	d := tx.beginDetour(c.txn)
	busy.rt.workers.Schedule(func() { d.gather(busy) })
}

// gather waits for all shards of the transaction, and then continues it.
func (d *detour) gather(first *shard) {
	rt, t := first.rt, d.txn
	wanted := []*shard{first}
	if first != t.homeShard {
		wanted = append(wanted, t.homeShard)
	}
	for i := range t.parties {
		if o := t.parties[i].shard; !slices.Contains(wanted, o) {
			wanted = append(wanted, o)
		}
	}
	patience := loanPatience
	if rt.overload.Active() {
		patience = costlyLoanPatience
	}

	rt.borrower <- struct{}{}
	until := time.Now().Add(patience)
	got := 0
	for got < len(wanted) && wanted[got].box.borrow(until, rt.life.ctx.Done()) {
		got++
	}
	<-rt.borrower

	if got == len(wanted) {
		d.resume(wanted)
		return
	}
	for _, o := range wanted[:got] {
		o.giveBack()
	}
	d.fail()
}

// awaitGrain gives a call its next turn once the grain of a party is ready. That grain's shard must be borrowed.
func (tx *transactions) awaitGrain(c *call, p *party) {
	t, o := c.txn, p.shard
	d := tx.beginDetour(t)
	d.needed = tablesOf(c, p)
	// It does not keep its age. It would be woken by the end of each hold, until it has used up its detours.
	d.place = t.describe()
	d.place.BeganMs = txn.Began(o.now(), false)
	d.turn(o, nil, o.newWork(p.kindIndex, p.id.Key, d, d))
}

func (*detour) needs() needs { return 0 }

func (d *detour) turn(s *shard, _ *grain, c *call) {
	g := s.residents.find(c.kindIndex, c.key)
	switch {
	case d.needed.missing(s, g):
		g.extras().loadWaiters.add(&s.waiting, c)
	case g.kind.detaches && s.crashes.AwaitsRecord():
		s.suspects.await(c)
	case s.gate.full() || s.gate.owes():
		s.gate.stall(c)
	case g.is(held):
		limit := min(d.limit, int64(time.Since(clockOrigin)+txn.MinPatience))
		if s.holds.age(g) >= txn.MinPatience || !s.holds.contend(g, c, d.place, limit, true) {
			c.complete(nil)
		}
	case c.arrival.number == 0 || !s.mail.runEarlierFirst(g, c):
		d.lent = true
		s.box.lend(func() bool {
			s.rt.workers.Schedule(func() { d.arrive(s) })
			return true
		})
		c.complete(nil)
	}
}

// Completed implements Completer. The wait has failed unless it has ended with a loan.
func (d *detour) Completed(uint64, error) {
	if !d.lent {
		d.fail()
	}
}

// arrive continues the transaction on a goroutine that runs the shard of the awaited grain.
func (d *detour) arrive(o *shard) {
	home := d.txn.homeShard
	if home.box.enter() {
		d.resume([]*shard{o, home})
		return
	}
	o.giveBack()
	d.gather(home)
}

// resume gives the call its turn, on a goroutine that runs the given shards. They include the home.
func (d *detour) resume(shards []*shard) {
	t, home := d.txn, d.txn.homeShard
	if t.try != d.try { // the call has failed, or belongs to another activation
		for _, o := range shards {
			o.giveBack()
		}
		return
	}
	t.abort()
	for _, o := range shards {
		if o != home {
			t.addLender(o)
		}
	}
	finished := false
	defer home.box.unwind(&finished)
	home.clock.begin()
	t.call.granted = true // it has had a processor, and would lose its shards while it waits for another
	t.lending(home, func() { home.handle(t.call) })
	finished = true
	home.giveBack()
}

// fail gives the call its turn, in which it uses holds. Any goroutine may call it.
func (d *detour) fail() {
	t, home := d.txn, d.txn.homeShard
	home.box.post(func() {
		if t.try == d.try {
			t.abort()
			home.transactions.retryWithHolds(t.call)
		}
	})
}
