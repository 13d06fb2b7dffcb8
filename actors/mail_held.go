package actors

import (
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// A queue is held if its first message has failed, or was put off with "not now". Held queues must not fill the inbox,
// which all senders need. So they share a much lower limit, beyond which the inbox bars their senders until they stall.
//
// Thousands of senders can be put off until the same time, at which only one may pass. So a message that is put off a second
// time joins the crowd, whose messages are tried only as long as some of them pass. After crowdTries refusals in a row, the
// crowd rests until the time that the handler has named, or for crowdRest if that is sooner, because the grain may have
// several limits. The cost of a pass thus does not depend on the size of the crowd. Reminders have no queues, and
// their times are stored, so they are spread like the tasks that wait for a limit; see messaging.Crowds.

const (
	// crowdFrom is the number of times that a message is put off before it joins the crowd.
	crowdFrom  = 2
	crowdTries = 8
	crowdRest  = int64(time.Second / time.Millisecond)
	// maxBlocked limits the senders that an inbox bars. The others can still fill it.
	maxBlocked = 1000
	// blockedAge is the least time in milliseconds between two lists of those senders, if the inbox has more queues.
	blockedAge = 100
)

// heldQueues describes the held queues of an inbox.
type heldQueues struct {
	volume  volume          // of all their messages
	blocked *blockedSenders // a cache, or nil
	// expectedAt is when a held message last passed. If isExtended is set, it is instead when the next one was told to return.
	expectedAt int64
	isExtended bool
	// refusals counts the tries of the crowd since its last pass or rest, and restsUntil is the end of that rest.
	refusals   int
	restsUntil int64
}

// blockedSenders are the senders of held queues that have not stalled.
type blockedSenders struct {
	all []messaging.Grain
	// until is when the first one stalls whose message fails. The deferred ones stall together, at a time that each pass moves.
	until       int64
	anyDeferred bool
	listedAt    int64
	outdated    bool
}

// noteHeld is called after a message of a queue has been added or has changed.
func (ml *mail) noteHeld(ib *inbox, msg *message) {
	q := msg.queue
	if q == nil || q.first() != msg {
		return
	}
	switch {
	case msg.deferred() && !ib.held.isExtended:
		now := ml.shard.now()
		ib.held.expectedAt = min(max(msg.GetNextAtMs(), now), now+ml.patience())
		ib.held.isExtended = true
	case msg.GetFailure() != "" && q.failedAt == 0:
		q.failedAt = max(1, ml.shard.now())
	}
	if !msg.deferred() && q.putOffs > 0 {
		ib.queues.setPutOffs(q, 0)
		ib.rank(q)
	}
	// Returned messages and the entries of feeds have their own limits.
	ib.setHeld(q, (msg.failsItself() || msg.deferred()) && msg.GetRefusal() == nil && !msg.ofFeed())
}

func (ib *inbox) setHeld(q *senderQueue, held bool) {
	if q.held == held {
		return
	}
	q.held = held
	if held {
		ib.held.volume.add(q.volume, 1)
	} else {
		ib.held.volume.add(q.volume, -1)
	}
	if b := ib.held.blocked; b != nil {
		b.outdated = true
		if !held && ib.queues.count() > maxBlocked {
			b.remove(q.barredAs())
		}
	}
}

// barredAs returns the entry of a queue's sender in blockedSenders.
func (q *senderQueue) barredAs() messaging.Grain {
	from := q.first().sender()
	return messaging.GrainAt(kind.Address{Kind: from.kind, Key: from.key})
}

// remove does not modify the list, which others may have kept.
func (b *blockedSenders) remove(sender messaging.Grain) {
	if i := slices.Index(b.all, sender); i >= 0 {
		b.all = slices.Concat(b.all[:i], b.all[i+1:])
	}
}

// noteLeaving is called before a message is removed from its queue.
func (ml *mail) noteLeaving(ib *inbox, msg *message) {
	if q := msg.queue; q.first() == msg && (q.held || q.putOffs > 0) {
		ib.held.expectedAt, ib.held.isExtended = ml.shard.now(), false
		ib.held.refusals = 0
	}
}

// release is called before another message becomes the first of a queue.
func (ib *inbox) release(q *senderQueue) {
	ib.setHeld(q, false)
	ib.queues.setPutOffs(q, 0)
	q.stalled, q.failedAt = false, 0
}

// failsItself reports whether the last try of a message has failed through a fault of its handler. A message that is
// only suspected of a crash counts once it is parked, or has a long delay.
func (msg *message) failsItself() bool {
	if msg.GetFailure() == "" || msg.kept() || msg.awaitsKind() || msg.awaitsMethod() || msg.isBlocked() {
		return false
	}
	return !crashes.Delayed(&msg.MessageRecord) || msg.GetFailures() >= manyFailures
}

// deferred reports whether the last run of a message has ended in retryAfter.
func (msg *message) deferred() bool {
	return msg.GetFailures() == 1 && msg.GetFailure() == "" && !msg.awaitsAttempt()
}

// retryAfter keeps a message whose handler has said "not now". Like a failed message, it holds back the later ones of its
// sender. But it has no error, so it is not reported. Its record is not written again, because it does no harm to ask
// the handler once more after a load.
func (ml *mail) retryAfter(g *grain, ib *inbox, msg *message, delay time.Duration) {
	s, q, hadFailed := ml.shard, msg.queue, msg.GetFailure() != ""
	if q == nil && ib.schedule.Len() > crowdTries {
		delay = s.rt.mail.crowds.DelayBriefly(g.limitOf(msg), s.now(), delay)
	}
	msg.Failures, msg.Failure = 1, ""
	msg.NextAtMs = ceilMillis(time.UnixMilli(s.now()).Add(delay))
	if q != nil {
		if q.putOffs >= crowdFrom {
			ib.held.noteRefusal(min(msg.GetNextAtMs(), s.now()+crowdRest))
		}
		ib.queues.setPutOffs(q, min(q.putOffs+1, crowdFrom))
	}
	if q == nil || hadFailed {
		ml.markChanged(g, msg)
		return
	}
	ml.noteChanged(g, ib, msg)
	s.needsFlush = true
	s.gate.markDirtyExceptState(g) // the commit moves the timer
}

// limitOf identifies the crowd of the reminders that have the same handler as one of the grain.
func (g *grain) limitOf(msg *message) kind.Limit {
	return kind.Limit{Kind: g.kind.kind.Name(), Key: g.key, Method: kind.TickPrefix + msg.handler()} // the callers of the method are another crowd
}

// notePass is called after a message has succeeded. Its run has been counted as a failure, and so has its last "not now".
func (ml *mail) notePass(g *grain, msg *message) {
	if msg.GetFailures() == 2 && msg.GetFailure() == "" && msg.inSchedule() {
		ml.shard.rt.mail.crowds.Passed(g.limitOf(msg))
	}
}

// spreadOut lengthens the delay for which a slow handler or a task has asked, if it waits in a crowd for another grain's limit.
func (r *Runtime) spreadOut(run *kind.SlowRun, e *failure.Error, now int64) *failure.Error {
	limit, ok := run.PutOffBy()
	if !ok {
		return e
	}
	return e.After(r.mail.crowds.Delay(limit, now, e.RetryAfter))
}

// noteRefusal counts a try of the crowd, which may then rest until the given time.
func (h *heldQueues) noteRefusal(until int64) {
	h.refusals++
	if h.refusals == crowdTries {
		h.refusals, h.restsUntil = 0, until
	}
}

// stallsAt returns the time from which the sender of a queue need not wait for it, unless its first message succeeds by then.
// The messages that are put off wait their turn, so they stall only if none of them passes.
func (ml *mail) stallsAt(ib *inbox, q *senderQueue) int64 {
	switch {
	case q.stalled:
		return 0
	case q.held && q.first().deferred():
		return ml.stallAfter(ib, ib.held.expectedAt)
	case q.failedAt != 0:
		return ml.stallAfter(ib, q.failedAt)
	default:
		return messaging.Never
	}
}

// blockedBy returns the senders for which an inbox has no room if its held queues are too long, and when the first of them
// stalls. The caller may keep the list.
func (ml *mail) blockedBy(ib *inbox) (all []messaging.Grain, until int64) {
	if b := ib.held.blocked; b == nil || ml.shard.now() >= min(ml.firstStall(ib, b), ml.relistAt(ib, b)) {
		ib.held.blocked = ml.listBlocked(ib)
	}
	return ib.held.blocked.all, ml.firstStall(ib, ib.held.blocked)
}

func (ml *mail) firstStall(ib *inbox, b *blockedSenders) int64 {
	if b.anyDeferred {
		return min(b.until, ml.stallAfter(ib, ib.held.expectedAt))
	}
	return b.until
}

// relistAt returns when a list must gain the senders whose queues have become held. That visits many queues, so it must
// not follow each pass of a large crowd.
func (ml *mail) relistAt(ib *inbox, b *blockedSenders) int64 {
	switch {
	case !b.outdated:
		return messaging.Never
	case ib.queues.count() <= maxBlocked:
		return 0
	case len(b.all) < maxBlocked/2:
		return b.listedAt + blockedAge
	default:
		return b.listedAt + ml.patience()
	}
}

func (ml *mail) listBlocked(ib *inbox) *blockedSenders {
	now := ml.shard.now()
	b := &blockedSenders{until: messaging.Never, listedAt: now}
	for q := range ib.queues.all {
		if len(b.all) == maxBlocked {
			break
		}
		if !q.held {
			continue
		}
		at := ml.stallsAt(ib, q)
		if at <= now {
			continue
		}
		b.all = append(b.all, q.barredAs())
		if q.first().deferred() {
			b.anyDeferred = true
		} else {
			b.until = min(b.until, at)
		}
	}
	return b
}
