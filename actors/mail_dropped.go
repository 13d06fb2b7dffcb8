package actors

import (
	"log/slog"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
)

// A dropped kind first waits like an unknown one, because other nodes may still serve it, and the deployment may be
// rolled back. The kind ends once this process has run for droppedGrace, and no other node may have served it meanwhile.
//
// An inbox of such a kind ends once its timer has been due for droppedGrace, too. The grain's own work is then canceled,
// as if the grain had been deleted. The messages of other grains return to their senders as refusals, so that none is lost.

// droppedGrace is how long the work of a dropped kind waits for that kind to return.
const droppedGrace = 24 * time.Hour

// dropClock tells when the dropped kinds end. Any goroutine may use it.
type dropClock struct {
	now        func() time.Time
	lacksKinds func() bool
	// since is the latest time at which a node may have served a dropped kind, in Unix milliseconds.
	since atomic.Int64
}

func (d *dropClock) init(cfg *Config) {
	d.now, d.lacksKinds = cfg.Now, cfg.LacksKinds
	if d.now == nil {
		d.now = cfg.TimeOfDay
	}
	d.since.Store(d.now().UnixMilli())
}

// watch starts the grace again if another node may serve a dropped kind. It runs in each sweep.
func (d *dropClock) watch() {
	if d.lacksKinds != nil && d.lacksKinds() {
		d.since.Store(d.now().UnixMilli())
	}
}

// remaining returns the least time until the dropped kinds end, or 0 if they have ended.
func (d *dropClock) remaining() time.Duration {
	passed := func() time.Duration { return time.Duration(d.now().UnixMilli()-d.since.Load()) * time.Millisecond }
	if left := droppedGrace - passed(); left > 0 {
		return left
	}
	d.watch() // the clock may have jumped since the last sweep
	return max(droppedGrace-passed(), 0)
}

// droppedTimerFired queues the turn that ends an inbox of a dropped kind, unless it is too early for that.
func (ml *mail) droppedTimerFired(kindIndex int, t *record.TimerKey) {
	s := ml.shard
	end := max(t.Due+droppedGrace.Milliseconds(), s.now()+s.rt.drops.remaining().Milliseconds())
	if end > s.now() {
		s.timers.SweepAt(end)
		return
	}
	s.queue(kindIndex, t.Key, (*inboxTimer)(t), nil)
}

func (g *grain) ofDroppedKind() bool {
	_, ok := g.kind.kind.(catalog.Dropped)
	return ok
}

// endInbox empties an inbox of a dropped kind. If the commit is full first, a later turn continues.
func (ml *mail) endInbox(g *grain, ib *inbox, kindIndex int) {
	s, name := ml.shard, g.kind.kind.Name()
	if ib.size() > 0 && s.rt.mail.notices.first(notice{kind: name, method: "$end"}) {
		s.rt.log.Info("canceling the reminders and tasks of a dropped kind, and returning its messages", slog.String("kind", name))
	}
	s.gate.markDirtyExceptState(g) // the commit deletes the timer
	s.gate.requireAll()            // a message must leave the inbox together with its refusal
	ib.ending = false
	for msg := range ib.remaining {
		ml.endMessage(g, ib, msg)
		if s.gate.full() {
			ib.ending = true
			ml.scheduleTurn(kindIndex, g)
			return
		}
	}
	ib.ending = ib.overflow != nil // the turn after its next page continues
}

// remaining yields the messages that an ending inbox can deal with, whether or not they are due. The caller must
// remove or refuse each one.
func (ib *inbox) remaining(yield func(*message) bool) {
	for _, msg := range slices.Collect(ib.schedule.All) {
		if !yield(msg) {
			return
		}
	}
	for {
		msg := ib.next(math.MaxInt64)
		if msg == nil || !yield(msg) {
			return
		}
	}
}

func (ml *mail) endMessage(g *grain, ib *inbox, msg *message) {
	s := ml.shard
	why := failure.New(failure.UnknownKind, "the program has dropped kind %s", g.kind.kind.Name())
	s.crashes.Forget(g.storedAddress(), &msg.MessageRecord)
	switch {
	case msg.isEntry():
		s.subscriptions.refused(g, msg, why)
	case msg.ofFeed():
		if msg.publishes() || !s.subscriptions.intercept(g, ib, msg) {
			ml.discard(g, ib, msg)
		}
	case msg.sentBy(g), msg.GetRefusal() != nil:
		ml.discard(g, ib, msg)
	default:
		ml.remove(g, ib, msg)
		ml.sendBack(ml.forward(msg), why)
	}
}
