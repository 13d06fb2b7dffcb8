package actors

import (
	"errors"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/txn"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// A deciding turn borrows the shards of its participants (see transactions_joint.go), but a turn must not block. If
// it cannot have a shard or a grain at once, the transaction is suspended, and a borrowWait waits on its behalf:
//
//   - If a shard is busy, a goroutine queues for the shards one after another, and keeps each that it gets. Only
//     the goroutine that has Runtime.borrower may wait for a shard while it runs another, so there is no deadlock.
//   - If a grain is not ready, a work waits in the grain's shard, in the same queues as any call. When its
//     turn comes, it keeps that shard, so that nothing can take the grain first.
//
// Either way, the goroutine that has the shards gives the call its next turn itself. If a wait fails, the
// transaction uses holds, which also report the error.
//
// Costly handlers keep a shard busy for much longer. So while the node has any, a transaction first waits for the busy
// shard alone, which delays no transaction of other shards. Those that are costly themselves do so one at a time, so
// that the shard's other calls need not wait behind all of them. Their backlog is shed like a queue for a processor.

const (
	// maxBorrowWaits is the number of waits, beyond one for each grain, after which a transaction uses holds.
	maxBorrowWaits = 16
	// borrowTimeout limits the wait for the busy shards of one transaction, because others wait behind it. The
	// second limit applies while the handlers of some kind take longHandler.
	borrowTimeout      = 200 * time.Millisecond
	shortBorrowTimeout = 5 * time.Millisecond
)

// tables says what must be loaded with a borrowed grain.
type tables struct{ guards, inbox, receipts bool }

func tablesOf(c *call, p *participant) tables {
	needed := tables{inbox: p.sends}
	for _, step := range p.steps {
		st := &c.steps[step]
		needed.guards = needed.guards || st.Guarded()
		needed.receipts = needed.receipts || (st.Call != nil && c.idempotencyKey != "")
	}
	return needed
}

// missing reports whether a call has to wait among the grain's load waiters. It queues the reads.
func (needed tables) missing(s *shard, g *grain) bool {
	loads := s.residents.needsLoad(g, needed.guards, needed.inbox)
	return (needed.receipts && s.dedup.mayBePurging(g)) || loads
}

// borrowWait is one wait of a suspended transaction for busy shards or for a grain. It may touch the transaction's
// mutable fields only while its goroutine runs the home.
type borrowWait struct {
	txn     *transaction
	attempt uint64
	// cost is the estimated time of the deciding turn, or 0 if it has no costly handler. The wait is then never shed.
	cost time.Duration
	// since and deadline are times since clockOrigin. The deadline is the caller's, or 0.
	since, deadline time.Duration

	// These fields describe the wait for a grain.
	needed  tables
	queueAs *storev1.Attempt // decides the position in the grain's lock queue
	limit   int64            // the transaction's deadline
	ready   bool             // the wait has found the grain ready
}

func (tx *transactions) beginBorrowWait(t *transaction) *borrowWait {
	if t.waitingSince == 0 {
		t.waitingSince = time.Since(clockOrigin)
	}
	t.borrowWaits++
	tx.beginAttempt(t)
	return &borrowWait{
		txn: t, attempt: t.suspend(), limit: t.deadline,
		cost: tx.shard.rt.turnCost(t), since: t.waitingSince, deadline: time.Duration(t.call.deadline),
	}
}

// awaitShards gives a call its next turn once all its shards have been borrowed, beginning with a busy one.
func (tx *transactions) awaitShards(c *call, busy *shard) {
	w := tx.beginBorrowWait(c.txn)
	busy.rt.workers.Schedule(func() { w.borrowAll(busy) })
}

// borrowAll waits for all shards of the transaction, and then continues it.
func (w *borrowWait) borrowAll(first *shard) {
	wanted := w.txn.shards(make([]*shard, 0, 4), first)
	if err := w.acquire(wanted); err != nil {
		w.fail(err)
		return
	}
	w.resume(wanted)
}

// shards appends the shards of the deciding turn to an empty list, beginning with the given one. No participant may
// prepare. Any goroutine may call it.
func (t *transaction) shards(list []*shard, first *shard) []*shard {
	list = append(list, first)
	if first != t.homeShard {
		list = append(list, t.homeShard)
	}
	for i := range t.participants {
		if o := t.participants[i].shard; !slices.Contains(list, o) {
			list = append(list, o)
		}
	}
	return list
}

// enterAll enters all or none of some shards. It returns one that is busy, or nil.
func enterAll(shards []*shard) (busy *shard) {
	for i, o := range shards {
		if !o.box.enter() {
			giveBackAll(shards[:i])
			return o
		}
	}
	return nil
}

// acquire borrows all or none of some shards, of which the first is busy. Its error is errNoJoint or overload.ErrShed.
func (w *borrowWait) acquire(wanted []*shard) error {
	rt, first := wanted[0].rt, wanted[0].box
	if w.cost > 0 {
		defer wanted[0].leaveBacklog()
		if err := wanted[0].awaitBacklog(w.since, w.deadline); err != nil {
			return err
		}
	}
	if rt.overload.Active() {
		if !first.borrow(time.Now().Add(borrowTimeout), rt.life.ctx.Done()) {
			return errNoJoint
		}
		if enterAll(wanted[1:]) == nil {
			return nil
		}
		wanted[0].giveBack()
	}
	return rt.queueForAll(wanted)
}

// queueForAll waits for some shards one after another. After a timeout, it gives them back and returns errNoJoint.
func (r *Runtime) queueForAll(wanted []*shard) error {
	timeout := borrowTimeout
	if r.hasLongHandlers() {
		timeout = shortBorrowTimeout
	}

	r.borrower <- struct{}{}
	until := time.Now().Add(timeout)
	// A goroutine that has no shard yet cannot cause a deadlock. So if the first shard stays busy, the next goroutine need not wait for it.
	yield := time.AfterFunc(shortBorrowTimeout, func() { <-r.borrower })
	hasFirst := wanted[0].box.borrow(until, r.life.ctx.Done())
	switch yielded := !yield.Stop(); {
	case !hasFirst:
		if !yielded {
			<-r.borrower
		}
		return errNoJoint
	case !yielded:
		return r.borrowRest(wanted, 1, until)
	case enterAll(wanted[1:]) == nil:
		return nil
	}
	wanted[0].giveBack()
	r.borrower <- struct{}{}
	return r.borrowRest(wanted, 0, time.Now().Add(timeout))
}

// borrowRest ends queueForAll for a goroutine that has its place in r.borrower, and the given number of shards.
func (r *Runtime) borrowRest(wanted []*shard, got int, until time.Time) error {
	for got < len(wanted) && wanted[got].box.borrow(until, r.life.ctx.Done()) {
		got++
	}
	<-r.borrower

	if got < len(wanted) {
		giveBackAll(wanted[:got])
		return errNoJoint
	}
	return nil
}

func giveBackAll(shards []*shard) {
	for _, o := range shards {
		o.giveBack()
	}
}

// awaitGrain gives a call its next turn once the grain of a participant is ready. That grain's shard must be borrowed.
func (tx *transactions) awaitGrain(c *call, p *participant) {
	t, o := c.txn, p.shard
	w := tx.beginBorrowWait(t)
	w.needed = tablesOf(c, p)
	// The transaction queues as if it had just begun. With its real age, it would be first in the lock queue, and the
	// end of each hold would wake it until it reached maxBorrowWaits.
	w.queueAs = t.describe()
	w.queueAs.BeganMs = txn.EffectiveStart(o.now(), false)
	w.turn(o, nil, o.newWork(p.kindIndex, p.id.Key, w, w))
}

func (*borrowWait) needs() needs { return 0 }

func (w *borrowWait) turn(s *shard, _ *grain, c *call) {
	g := s.residents.find(c.kindIndex, c.key)
	switch {
	case w.needed.missing(s, g):
		g.extras().loadWaiters.add(&s.waiting, c)
	case s.admission.decide(&admissionRequest{at: atJointGrain, kindIndex: c.kindIndex, call: c}).wait: // c is queued
	case s.gate.full() || s.gate.inClosedJoint():
		s.gate.stall(c)
	case g.is(held):
		limit := min(w.limit, int64(time.Since(clockOrigin)+txn.MinLockTimeout))
		if s.holds.age(g) >= txn.MinLockTimeout || !s.holds.contend(g, c, w.queueAs, limit, true) {
			c.complete(nil)
		}
	case s.waits.runsSlowHandler(g):
		c.complete(nil)
	case g.is(busy): // a write is reading its entries
		if !s.holds.contend(g, c, w.queueAs, w.limit, true) {
			c.complete(nil)
		}
	case c.arrival.number != 0 && s.mail.runEarlierFirst(g, c): // c is queued
	case !s.transactions.mayLend(w.cost):
		w.ready = true
		s.rt.workers.Schedule(func() { w.borrowAll(s) })
		c.complete(nil)
	default:
		w.ready = true
		s.box.lend(func() bool {
			s.rt.workers.Schedule(func() { w.grainReady(s) })
			return true
		})
		c.complete(nil)
	}
}

// mayLend reports whether a turn with the given cost may precede the calls in the mailbox, and counts it if so. Many
// waits can end at once, and would otherwise block the shard for all their turns.
func (tx *transactions) mayLend(cost time.Duration) bool {
	if cycle := tx.shard.box.cycle; cycle != tx.lentCycle {
		tx.lentCycle = cycle
		tx.lent = 0
	}
	if cost > 0 && tx.lent >= longHandler {
		return false
	}
	tx.lent += cost
	return true
}

// Completed implements Completer. The wait has failed unless it has found the grain ready.
func (w *borrowWait) Completed(uint64, error) {
	if !w.ready {
		w.fail(errNoJoint)
	}
}

// grainReady continues the transaction on a goroutine that runs the shard of the awaited grain.
func (w *borrowWait) grainReady(o *shard) {
	home := w.txn.homeShard
	if home.box.enter() {
		w.resume([]*shard{o, home})
		return
	}
	o.giveBack()
	w.borrowAll(home)
}

// resume gives the call its turn, on a goroutine that runs the given shards. They include the home.
func (w *borrowWait) resume(shards []*shard) {
	t, home := w.txn, w.txn.homeShard
	if t.attempt != w.attempt { // the call has failed, or belongs to another activation
		giveBackAll(shards)
		return
	}
	t.abort()
	t.runOn(shards, func(c *call) {
		if w.cost > 0 && !home.admission.admitCall(&admissionRequest{at: atBorrowed, call: c}) {
			return
		}
		c.granted = true // if it waited for a processor again, it would lose the borrowed shards
		home.handle(c)
	})
}

// runOn runs a turn of the call on a goroutine that runs the given shards, which include the home. It gives them back.
func (t *transaction) runOn(shards []*shard, turn func(*call)) {
	home := t.homeShard
	for _, o := range shards {
		if o != home {
			t.addBorrowed(o)
		}
	}
	finished := false
	defer home.box.unwind(&finished)
	home.clock.begin()
	t.withBorrowed(home, func() { turn(t.call) })
	finished = true
	home.giveBack()
}

// fail makes the transaction use holds if err is errNoJoint, and fails it otherwise. Any goroutine may call it.
func (w *borrowWait) fail(err error) {
	t, home := w.txn, w.txn.homeShard
	home.box.post(func() {
		switch {
		case t.attempt != w.attempt:
		case errors.Is(err, errNoJoint):
			t.abort()
			home.transactions.retryWithHolds(t.call)
		default:
			t.call.complete(err)
		}
	})
}
