package actors

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/telemetry"
	"github.com/quern-io/quern/actors/internal/timers"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// parkedCalls tracks a shard's parked calls. A call is parked while it waits for a wake-up, for
// example until a lock is free.
type parkedCalls struct {
	n   int
	seq uint64 // the sequence number of the call that was parked last
	// byDeadline holds the calls whose deadlines the shard must enforce, because no goroutine is
	// blocked waiting for those calls; see moment. byTimeout holds the calls that wait for a change, by
	// the time on the shard's clock at which they run in any case.
	byDeadline, byTimeout timers.Deadlines[*call]
	// grains lists the grains at which calls are parked, and may include grains that no longer have
	// a parked call. The field "listed" is the length of that list.
	grains []*grain
	listed atomic.Int32
	// pending has the wake-ups that wait for permits, in order. A parked call has at most one.
	pending map[*grain][]*pendingWake
}

// waiters is the group of calls that are parked at a grain under one name. Waking that name resumes
// all calls in the group.
type waiters struct {
	name  string
	calls waitQueue // the parked calls
	n     int       // counts the parked calls, and the woken calls that have not run again
}

// parking is a parked call's entry in its group. The entry is stored inside the call.
type parking struct {
	call              *call
	grain             *grain
	group             *waiters // nil unless the call is parked
	activation        *activation
	seq               uint64
	since             int64        // when the call was first parked, by the shard's clock
	groupName         string       // the name of the group
	woken             bool         // the call has been woken since it was last parked
	pending           *pendingWake // usually nil
	deadline, timeout timers.Deadline[*call]
}

// parked reports whether the call is between the turn that parked it and its next turn.
func (c *call) parked() bool { return c.parking.group != nil }

// Ticket cancels a waiting operation. The shard removes whatever the operation has added to the
// state, and replies CANCELED unless the operation has already completed.
type Ticket struct {
	shard *shard
	given atomic.Bool
	// final is set if no client will retry the operation's number.
	final atomic.Bool
	// away is set if the operation's caller may come back; see Suspend.
	away   atomic.Bool
	parked *call // only the shard's turn may touch this field
}

// Cancel cancels the operation. Cancel may be called at any time, more than once, and on a nil
// Ticket. If the argument final is true and the operation has a number, CANCELED is stored as the
// operation's result, so that a late copy of the request does not wait again. Otherwise the client
// may retry with the same number.
func (t *Ticket) Cancel(final bool) {
	if t == nil {
		return
	}
	if final {
		t.final.Store(true)
	}
	if !t.given.Swap(true) {
		t.shard.box.post(func() { t.shard.waits.giveUp(t) })
	}
}

// Suspend is like Cancel, but if final is false, a [kind.Suspender] keeps the operation's place for a retry.
func (t *Ticket) Suspend(final bool) {
	if t != nil && !final {
		t.away.Store(true)
	}
	t.Cancel(final)
}

// suspended reports whether a canceled operation keeps its place. The ticket may be nil.
func (t *Ticket) suspended() bool { return t != nil && t.away.Load() && !t.final.Load() }

// giveUp ends a parked call that was canceled. A call that is not parked checks its
// ticket at its next turn.
func (wt *waits) giveUp(t *Ticket) {
	if t.parked != nil {
		wt.endParked(t.parked, errGivenUp)
	}
}

// mayPark reports whether err asks to park the call, and the call may be parked. A call may be
// parked only if it is a single operation and its kind can cancel the wait.
func (wt *waits) mayPark(g *grain, c *call, command proto.Message, err error) bool {
	_, cancels := g.state.(Canceler)
	return stopOf(err) == parks && cancels && command != nil && c.steps == nil && c.runner == nil
}

var errWaitTimeout = failure.New(failure.DeadlineExceeded, "deadline exceeded while the operation was waiting; its request was withdrawn")

// parkedTurn parks a call whose handler asked to wait.
func (wt *waits) parkedTurn(g *grain, c *call, wait *Parked, before int, changed, resumed bool) {
	s := wt.shard
	if wait.For != 0 {
		wt.awaitChange(g, c, wait)
		return
	}
	if refused := wt.parkRefusal(resumed); refused != nil {
		s.effects.undo(g)
		c.complete(refused)
		return
	}
	c.wrote = true
	s.effects.apply(s, g, changed, before)
	wt.park(g, c, wait.Waiter)
}

func (wt *waits) parkRefusal(resumed bool) error {
	s := wt.shard
	switch {
	case s.ownership.stopping(), s.rt.life.noWaits.Load():
		return errStopping
	case !resumed && s.rt.parked.len() >= s.rt.cfg.ParkLimit:
		s.counts.overloaded.Add(1)
		return errParkFull
	default:
		return nil
	}
}

func (wt *waits) park(g *grain, c *call, name string) {
	s := wt.shard
	c.plain = false
	w := g.extras().group(name)
	wt.parked.seq++
	p := &c.parking
	*p = parking{call: c, grain: g, group: w, activation: s.activation, seq: wt.parked.seq, since: cmp.Or(p.since, s.now()), groupName: name}
	wt.parked.note(g)
	if c.client != nil {
		c.client.extras().pins++ // keep the session resident
	}
	w.calls.add(&s.parked, c)
	w.n++
	wt.parked.n++
	if c.ticket != nil {
		c.ticket.parked = c
	}
	if c.done != nil && c.deadline != 0 {
		wt.parked.byDeadline.Add(&p.deadline, c, c.deadline)
	}
}

// group returns the group of waiters with the given name, and creates the group if necessary.
func (x *extra) group(name string) *waiters {
	w := x.waiters[name]
	if w != nil {
		return w
	}
	if x.waiters == nil {
		x.waiters = make(map[string]*waiters)
	}
	if w = x.spare; w == nil {
		w = new(waiters)
	}
	x.spare, w.name = nil, name
	x.waiters[name] = w
	return w
}

// unpark removes a parked call from its group's queue, because the call was woken or is ending.
func (wt *waits) unpark(c *call) {
	p := &c.parking
	p.group.calls.remove(c)
	wt.parked.n--
	if p.pending != nil {
		p.pending.call = nil
		p.pending = nil
	}
	if c.ticket != nil {
		c.ticket.parked = nil
	}
	if g := c.client; g != nil {
		g.extra.pins--
		g.tidy()
	}
	wt.parked.byDeadline.Remove(&p.deadline)
	wt.parked.byTimeout.Remove(&p.timeout)
}

// leaveGroup removes an unparked call from its group's count, and reports whether the call was the
// last one in the group.
func (c *call) leaveGroup() (last bool) {
	p := &c.parking
	w := p.group
	p.group = nil
	w.n--
	if w.n > 0 {
		return false
	}
	if x := p.grain.extra; x != nil && x.waiters[w.name] == w {
		delete(x.waiters, w.name)
		w.name, x.spare = "", w
		p.grain.tidy()
	}
	return true
}

// wakeUp resumes the calls that wait at g under the given names.
func (wt *waits) wakeUp(g *grain, names []string) {
	if g.extra == nil {
		return
	}
	for _, name := range names {
		w := g.extra.waiters[name]
		for w != nil && w.calls.len() > 0 {
			wt.wake(w.calls.first())
		}
	}
}

// wake gives a parked call another turn.
func (wt *waits) wake(c *call) {
	wt.unpark(c)
	c.parking.woken = true
	c.grain = c.parking.grain
	c.grain.extra.pins++
	wt.shard.box.ready.push(c)
}

// resumeWaiter begins the next turn of a call that was parked. It has three results:
//
//   - resumed is true if the handler must be told that the call has waited. The result is false
//     after a reload, because the call then starts from the beginning.
//   - last is true if the group has no other call.
//   - ended is true if the call was canceled or its deadline has passed, and resumeWaiter has
//     therefore completed the call.
func (wt *waits) resumeWaiter(g *grain, c *call) (resumed, last, ended bool) {
	s := wt.shard
	p := &c.parking
	resumed = p.activation == s.activation && p.grain == g
	var err *failure.Error
	switch {
	case c.givenUp(), g.kind.userCode && op.Gone(c.done):
		err = errGivenUp
	case c.done != nil && s.deadlinePassed(c):
		err = errWaitTimeout
	case c.idempotencyKey != "" && s.dedup.hasResult(g, c):
		wt.abandonWait(c) // a retry with the same key has completed in the meantime
		return false, false, false
	default:
		last = c.leaveGroup()
		return resumed, resumed && last, false
	}
	wt.abandonWait(c)
	s.sessions.giveUpNumber(c, err)
	return resumed, false, true
}

// endParked fails a parked call with err, and removes whatever the call has added to the state.
func (wt *waits) endParked(c *call, err *failure.Error) {
	s := wt.shard
	g := c.parking.grain
	c.epoch = s.ownership.epoch()
	wt.unpark(c) // do this first, before anything can complete the call
	if broken := s.expire(g, c); broken != nil && stopOf(broken) != lacksInbox && !s.mail.delayedExpiry(g) {
		s.rt.log.Warn("cannot expire state", slog.Any("shard", s.id), slog.Any("err", broken))
	}
	wt.abandonWait(c)
	s.sessions.giveUpNumber(c, err)
}

// abandonWait removes whatever a parked call has added to the state, such as its entry in a lock's
// queue, because the call's handler will not run again. It does nothing if the call was not parked,
// or if other calls remain in its group.
func (wt *waits) abandonWait(c *call) {
	if !c.parked() {
		return
	}
	p := &c.parking
	if last := c.leaveGroup(); last && p.activation == wt.shard.activation && p.grain.flags&(dropped|loading) == 0 {
		wt.cancel(p.grain, c)
	}
}

// cancel runs the turn that removes whatever a call has added to the state, or suspends it.
func (wt *waits) cancel(g *grain, c *call) {
	s := wt.shard
	canceler, ok := g.state.(Canceler)
	if !ok {
		return
	}
	before, returned := g.size(), false
	s.effects.begin(g)
	defer func() {
		if returned {
			return
		}
		reason := recover()
		s.effects.undo(g)
		s.counts.panics.Add(1)
		s.rt.log.Error("cancel panicked", slog.String("kind", g.kind.kind.Name()), slog.Any("shard", s.id),
			slog.Any("panic", reason), slog.String("stack", string(debug.Stack())))
		if reason == nil { // runtime.Goexit was called, so cancel never returns. Complete c here.
			s.current = nil
			c.complete(errGivenUp)
		}
	}()
	s.turnArg.Enter(g.key)
	end := canceler.Cancel
	if suspender, ok := canceler.(kind.Suspender); ok && c.ticket.suspended() {
		end = suspender.Suspend
	}
	changed := end(&s.turnArg, c.command)
	returned = true
	s.effects.apply(s, g, changed, before)
}

// failWaiters returns err to all calls that are parked at a grain.
func (wt *waits) failWaiters(g *grain, err error) {
	if g.extra == nil {
		return
	}
	for _, w := range g.extra.waiters {
		for w.calls.len() > 0 {
			c := w.calls.first()
			wt.unpark(c)
			c.parking.woken = false // the next call must fail too
			c.complete(err)
		}
	}
}

// failParked fails all parked calls with err. The calls' entries stay in the grains' states, so
// that a client that retries finds its entry again.
func (wt *waits) failParked(err error) {
	for _, g := range wt.awaitedGrains() {
		wt.failWaiters(g, err)
	}
}

// deferParked passes the parked calls to the next activation.
func (wt *waits) deferParked() { wt.restartParked(wt.awaitedGrains(), wt.shard.ownership.deferCall) }

// rollback ends the waits at a grain whose changes are discarded. Those changes may include the calls' entries.
// The calls fail with err, unless the cause is another shard.
func (wt *waits) rollback(g *grain, err error) {
	if errors.Is(err, storage.ErrJoint) {
		wt.restartParked([]*grain{g}, wt.shard.box.ready.push)
	} else {
		wt.failWaiters(g, err)
	}
}

// restartParked lets the calls that are parked at some grains start from the beginning. It queues them in the order
// in which they were parked.
func (wt *waits) restartParked(grains []*grain, queue func(*call)) {
	var calls []*call
	for _, g := range grains {
		for _, w := range g.extra.waiters {
			for w.calls.len() > 0 {
				c := w.calls.first()
				wt.unpark(c)
				calls = append(calls, c)
			}
		}
	}
	slices.SortFunc(calls, func(a, b *call) int { return cmp.Compare(a.parking.seq, b.parking.seq) })
	for _, c := range calls {
		c.leaveGroup()
		c.wrote, c.client = false, nil
		queue(c)
	}
}

// endOverdue ends the parked calls whose deadline has passed, and wakes those whose wait for a change has timed out.
func (wt *waits) endOverdue() {
	for c := range wt.parked.byDeadline.Due(int64(time.Since(clockOrigin))) {
		wt.endParked(c, errWaitTimeout)
	}
	for c := range wt.parked.byTimeout.Due(wt.shard.clock.seen()) {
		wt.wakePermitted(c)
	}
}

const (
	// keptAwaited is the length that parkedCalls.grains may reach before the grains that have no
	// parked call are removed from that list.
	keptAwaited = 64
	// comparedWaits limits how many waits at one grain are compared to find the longest wait.
	comparedWaits = 1000
)

// note adds a grain to p.grains, because a call is parked at that grain.
func (p *parkedCalls) note(g *grain) {
	if g.is(awaited) {
		return
	}
	if len(p.grains) >= keptAwaited && len(p.grains) == cap(p.grains) {
		p.tidy()
	}
	g.set(awaited)
	p.grains = append(p.grains, g)
	p.listed.Store(int32(len(p.grains)))
}

// tidy removes from p.grains the grains at which no call is waiting.
func (p *parkedCalls) tidy() {
	p.grains = slices.DeleteFunc(p.grains, func(g *grain) bool {
		over := g.extra == nil || len(g.extra.waiters) == 0
		if over {
			g.clear(awaited)
		}
		return over
	})
	p.listed.Store(int32(len(p.grains)))
}

// waitsNow returns the grains at which calls are currently waiting. It omits the shards that do
// not reply before ctx is done.
func (r *Runtime) waitsNow(ctx context.Context) (found []*quernv1.KeyWaits) {
	asked := 0
	answers := make(chan []*quernv1.KeyWaits, len(r.shards))
	for _, s := range r.shards {
		if s.published.Load().waits.parked.listed.Load() > 0 {
			asked++
			s.box.post(func() { answers <- s.waits.list() })
		}
	}
	for range asked {
		select {
		case waits := <-answers:
			found = append(found, waits...)
		case <-ctx.Done():
			return found
		}
	}
	return found
}

func (wt *waits) list() []*quernv1.KeyWaits {
	s := wt.shard
	var waits []*quernv1.KeyWaits
	for _, g := range wt.awaitedGrains() {
		if g.kind.userCode { // its calls are idle, and do not compete for the grain
			continue
		}
		first, remaining := s.now(), comparedWaits
		for _, w := range g.extra.waiters {
			if c := w.calls.first(); c != nil {
				first = min(first, c.parking.since)
			}
			remaining--
			if remaining == 0 {
				break
			}
		}
		waits = append(waits, &quernv1.KeyWaits{
			Kind: g.kind.kind.Name(), Key: g.key, Waiting: uint32(len(g.extra.waiters)),
			Longest: float64(s.now()-first) / 1000,
		})
	}
	return telemetry.LongestWaits(waits)
}

// A call of a user-defined kind can wait until its grain changes. The calls that wait for the same thing form a
// group (see waiters), and a change wakes only the first call of each group. If that call completes, it wakes the
// next one. If it waits again, the others would too, so they stay parked. While one call of a group is awake,
// further changes wake no other.

// awaitChange parks a call whose turn has been undone.
func (wt *waits) awaitChange(g *grain, c *call, wait *Parked) {
	s, p := wt.shard, &c.parking
	if c.finished { // the handler has run off the shard
		client := c.client
		wt.restartSlow(c)
		c.client = client
	}
	if c.short {
		s.sessions.refuseAsSlow(c)
		return
	}
	refused := wt.parkRefusal(p.call != nil)
	if c.givenUp() || op.Gone(c.done) {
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
	if g.kind.userCode && g.extra != nil && len(g.extra.waiters) > 0 {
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
		wt.wakePermitted(c)
	}
}

// asleep reports whether no call of a group is awake.
func (w *waiters) asleep() bool { return w.n == w.calls.len() }

// wakeFirst wakes the first call of a group, which may be nil, unless one of its calls is awake.
func (wt *waits) wakeFirst(w *waiters) {
	if w != nil && w.asleep() {
		wt.wakePermitted(w.calls.first())
	}
}

// wakeNext wakes the next call of the group that a woken call has left.
func (c *call) wakeNext() {
	p := &c.parking
	if !p.woken || !p.grain.kind.userCode || p.grain.extra == nil {
		return
	}
	if p.grain.is(busy) { // a woken call that runs off the shard has left its group, but still counts as awake
		other := p.grain.extra.slow.call
		if other != c && other.parking.woken && other.parking.groupName == p.groupName {
			return
		}
	}
	p.activation.waits.wakeFirst(p.grain.extra.waiters[p.groupName])
}
