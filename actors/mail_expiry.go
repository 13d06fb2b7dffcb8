package actors

import (
	"log/slog"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// An expiry keeps the order of time: a grain is deleted only after the reminders that were due by then have run. From its due
// time until then, the grain is expiring. Only those reminders see its state, and they cannot move the expiry. Other messages
// stay in the inbox. Calls wait while a reminder can run, and fail otherwise, because they may neither see the state nor do
// without it. Tasks and delayed messages to other grains continue.
//
// A late reminder may continue in further messages to its grain, which then count as such reminders; see mail.sendLate. So does
// its refusal.
//
// Nothing of this is stored. It follows from the due times of the state and the reminders.

// expiryPoll is the longest time for which calls wait for an expiring grain before they ask again. They are usually resumed
// sooner, but the turn of an inbox is dropped if its shard freezes, for example.
const expiryPoll = 50 * time.Millisecond

// expiring describes an inbox that delays the expiry of its grain.
type expiring struct {
	// last is the origin number of the latest reminder that precedes the expiry. It saves each turn a search.
	last uint64
	// awaited is set while calls wait in extra.loadWaiters for the reminders.
	awaited bool
}

func (ib *inbox) awaitedForExpiry() bool {
	return ib != nil && ib.expiring != nil && ib.expiring.awaited
}

// knowsReminders reports whether the reminders of a grain are in memory, if it has any.
func (ml *mail) knowsReminders(g *grain) bool {
	ib := g.inbox()
	return (ib != nil && ib.read) || ml.inboxes.Excludes(g.inboxAddress())
}

// delaysExpiry reports whether a grain that is due has reminders that must run first.
func (ml *mail) delaysExpiry(g *grain) bool {
	ib := g.inbox()
	if ib == nil || g.ofDroppedKind() {
		return false
	}
	last := ml.lastBeforeExpiry(g, ib)
	if last == nil {
		ml.endExpiring(g, ib)
		return false
	}
	if ib.expiring == nil {
		ib.expiring = new(expiring)
		ml.shard.unstoredChanged(g) // watchers must not keep the state, so they read again, and wait or fail as calls do
	}
	ib.expiring.last = last.GetOriginNumber()
	return true
}

// lastBeforeExpiry returns a reminder that precedes the expiry, or nil.
func (ml *mail) lastBeforeExpiry(g *grain, ib *inbox) (last *message) {
	if ib.pastExpiry {
		return nil
	}
	if ib.expiring != nil {
		for _, msg := range ib.schedule.WithOrigin(ib.expiring.last) {
			if ml.precedesExpiry(g, msg) {
				return msg
			}
		}
	}
	for msg := range ib.schedule.All {
		if (last == nil || isLater(msg, last)) && ml.precedesExpiry(g, msg) {
			last = msg
		}
	}
	return last
}

// isLater reports whether the turn of a reminder follows that of another.
func isLater(msg, other *message) bool {
	a, b := msg.GetNextAtMs(), other.GetNextAtMs()
	return a > b || (a == b && msg.number > other.number)
}

func (ml *mail) precedesExpiry(g *grain, msg *message) bool {
	m := &msg.MessageRecord
	return record.PrecedesExpiry(m, g.state.Due(), ml.shard.clock.seen()) && (ml.remindsItself(g, msg) || record.IsRefusedReminder(m))
}

// A lateReminder is a reminder that has run after the expiry of its grain. It is immutable.
type lateReminder struct {
	method    string
	due       int64
	continues *lateReminder // see message.continues
}

// hasPassed reports whether the reminder, or one of those that it continues, has the given method.
func (r *lateReminder) hasPassed(method string) bool {
	return r != nil && (r.method == method || r.continues.hasPassed(method))
}

// sendLate reports whether it has dealt with a message that mail.late has sent. A message to the grain itself that needs no
// delay continues the reminder, and gets its due time, so that it precedes the expiry too. A loop would keep the grain forever,
// so no method may run twice in that way.
func (ml *mail) sendLate(g *grain, ib *inbox, msg *message, sent *kind.Message) bool {
	s := ml.shard
	if sent.Schedule != "" || servesEntries(sent) || !s.rt.catalog.IsGrain(g.storedAddress(), sent.Kind, sent.Key) {
		return false
	}
	switch {
	case sent.Timeout != 0:
		ml.startTask(g, ib, msg, sent, true)
		return true
	case sent.Due > s.clock.seen(): // the expiry cancels it
		return true
	case sent.Due > kind.LongExpired && sent.Due <= g.state.Due():
		return false
	case ml.late.hasPassed(sent.Method):
		name := g.kind.kind.Name()
		s.rt.messageMonitor.Log("expired", name, sent.Method).Warn("a grain expires before its reminder's loop has ended",
			slog.String("kind", name), slog.String("key", g.key), slog.String("method", sent.Method))
		return sent.Due != 0
	}
	msg.continues, msg.undelayed = ml.late, sent.Due == 0
	msg.DueAtMs, msg.NextAtMs = ml.late.due, ml.late.due
	ml.keep(g, ib, msg)
	return true
}

// remindsItself reports whether a message in g's inbox is a reminder, a tick or a task of g for itself.
func (ml *mail) remindsItself(g *grain, msg *message) bool {
	return msg.reminder && ml.shard.rt.catalog.IsGrain(g.storedAddress(), msg.GetKind(), msg.GetKey())
}

// isExpiring reports whether an inbox delays the expiry of its grain. That ends early if a reminder deletes the grain.
func (ml *mail) isExpiring(g *grain, ib *inbox) bool { return ib.expiring != nil && ml.shard.isDue(g) }

// delayedExpiry reports whether the last result of delaysExpiry was true.
func (*mail) delayedExpiry(g *grain) bool { return g.inbox() != nil && g.inbox().expiring != nil }

// firstWhileExpiring returns the message that gets the next turn of an expiring grain once it is due, or nil.
func (ml *mail) firstWhileExpiring(g *grain, ib *inbox) (first *message) {
	isLateResult := func(msg *message) bool { return msg.GetTask().GetEnded() && !ml.precedesExpiry(g, msg) }
	if msg := ib.schedule.First(); msg == nil || !isLateResult(msg) {
		return msg
	}
	for msg := range ib.schedule.All {
		if (first == nil || isLater(first, msg)) && msg.status().Due != messaging.NoTurn && !isLateResult(msg) {
			first = msg
		}
	}
	return first
}

// nextWhileExpiring returns the message for a turn of an inbox that has the field expiring, or nil. The argument "ordinary"
// is the message that would be next without an expiry.
func (ml *mail) nextWhileExpiring(g *grain, ib *inbox, ordinary *message) *message {
	if !ml.isExpiring(g, ib) {
		ml.endExpiring(g, ib)
		return ordinary
	}
	if first := ml.firstWhileExpiring(g, ib); first != nil && first.GetNextAtMs() <= ml.shard.now() {
		return first
	}
	ml.resumeExpiring(g, ib.expiring) // the calls must fail
	return nil
}

// isCanceledByExpiry reports whether a message is a tick or a later reminder of an expiring grain.
func (ml *mail) isCanceledByExpiry(g *grain, msg *message) bool {
	return msg.GetTask() == nil && ml.remindsItself(g, msg) && !ml.precedesExpiry(g, msg)
}

// dueWhileExpiring replaces inbox.due, so that the messages that must wait do not hide the retry of a reminder.
func (ml *mail) dueWhileExpiring(g *grain, ib *inbox) (due int64) {
	if first := ml.firstWhileExpiring(g, ib); first != nil {
		due = first.GetNextAtMs()
	}
	if ib.waits != nil || ib.overflow != nil {
		due = host.Earlier(due, ml.shard.now()+waitTimer)
	}
	return due
}

// scheduleExpiring schedules a turn of an expiring grain, and reports whether a message is ready for one.
func (ml *mail) scheduleExpiring(g *grain) bool {
	s := ml.shard
	first := ml.firstWhileExpiring(g, g.inbox())
	if first == nil || first.GetNextAtMs() > s.clock.seen() {
		return false
	}
	ml.scheduleTurn(s.rt.catalog.StoredIndex(g.kind.kind.Name()), g)
	return true
}

// awaitReminders returns the error for a call that needs the state of an expiring grain. That is errInboxUnread if the call
// must wait, and mail.awaitInbox then keeps it until the reminders have run.
func (ml *mail) awaitReminders(g *grain) error {
	s, ib := ml.shard, g.inbox()
	last := ml.lastBeforeExpiry(g, ib)
	refuse := func(reason failure.Reason, why string) *failure.Error {
		return failure.New(reason, "%s/%s has expired, but its earlier reminder %s must run first, and %s",
			s.rt.catalog.CurrentName(g.kind.kind.Name()), g.key, last.handler(), why)
	}
	switch {
	case s.ownership.stopping():
		return errStopping
	case ml.suspended() && !s.outbox.Loaded(): // it is not yet known whether grains are paused
	case s.outbox.Paused():
		return refuse(failure.HandlerFailed, "grains are paused; run quern grain resume")
	case ml.suspended():
		return refuse(failure.Overloaded, "its shard is read-only or cannot write").After(time.Second)
	case ml.scheduleExpiring(g):
	case last.wait != nil:
		return refuse(failure.Overloaded, "waits until a recipient has room").After(time.Second)
	case last.deferred():
		left := max(last.GetNextAtMs()-s.now(), 1)
		return refuse(failure.Overloaded, "was put off").After(time.UnixMilli(left).Sub(time.UnixMilli(0))) // Sub saturates
	default:
		return refuse(failure.HandlerFailed, "has failed; run quern grain show to see why")
	}
	if e := ib.expiring; !e.awaited {
		e.awaited = true
		s.activation.postAfter(expiryPoll, func() { ml.resumeExpiring(g, e) })
	}
	return errInboxUnread
}

// resumeExpiring gives the calls that wait for the reminders of a grain another turn.
func (ml *mail) resumeExpiring(g *grain, e *expiring) {
	if e.awaited && !g.is(dropped) {
		e.awaited = false
		ml.shard.residents.resumeLoaded(g)
	}
}

// endExpiring lets the calls and messages continue that have waited for the reminders of a grain.
func (ml *mail) endExpiring(g *grain, ib *inbox) {
	if e := ib.expiring; e != nil {
		ib.expiring = nil
		ml.resumeExpiring(g, e)
		ml.resumeInbox(g, ml.shard.rt.catalog.StoredIndex(g.kind.kind.Name()))
	}
}

// expire removes the ticks and the later reminders of a grain that has expired, or whose turn has set a time that has passed.
// Unlike a deletion, an expiry cannot be refused, so it spares the messages for which refuseDeletion would refuse one. It marks
// the tasks, whose results must not revive the grain.
func (ml *mail) expire(g *grain) {
	ib := g.inbox()
	if ib == nil || ib.pastExpiry {
		return
	}
	for _, msg := range slices.Collect(ib.schedule.All) {
		switch task := msg.GetTask(); {
		case !ml.remindsItself(g, msg), ml.precedesExpiry(g, msg):
		case task == nil:
			ml.remove(g, ib, msg)
		case !task.GetAfterExpiry():
			task.AfterExpiry = true
			ml.markChanged(g, msg)
		}
	}
	for _, msg := range ib.surplusTasks(g) {
		if !msg.GetTask().GetAfterExpiry() {
			msg.Task.AfterExpiry = true
			ml.markChanged(g, msg)
		}
	}
	ml.markSurplus(g, ib, record.ExpiredTasks)
	ib.pastExpiry = ib.read
	for msg := range ib.all {
		ib.noteForExpiry(g, msg)
	}
}

// noteForExpiry clears the field pastExpiry if an expiry may have to wait for a message, remove it or mark it.
func (ib *inbox) noteForExpiry(g *grain, msg *message) {
	if ib.pastExpiry && msg.GetKey() == g.key && msg.GetFromKey() == g.key && (msg.GetDueAtMs() != 0 || msg.isSurplus()) {
		ib.pastExpiry = msg.GetTask().GetAfterExpiry() && msg.GetRefusal() == nil
	}
}
