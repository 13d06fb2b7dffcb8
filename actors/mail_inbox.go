package actors

import "slices"

// inbox holds the messages that wait at a grain.
type inbox struct {
	read     bool       // the stored messages have been loaded
	called   bool       // a call that processes messages is queued
	caller   *call      // the latest call that was queued to process messages; supersedes earlier calls
	messages []*message // ordered by number
	gone     []*message // removed messages, which the next commit deletes
	// bytes is the size of the messages, and replyBytes is the part of that size that is in the replies
	// of tasks. Replies do not count toward the limits on messages; see waitingReplyBytes.
	bytes, replyBytes int
	// The fields "own" and "ownBytes" are the number and size of the messages here that the grain
	// sent itself. The field "away" is the number of the grain's messages in the outbox.
	own, ownBytes, away int
	// fed and fedBytes are the number and size of the messages here that belong to subscriptions.
	fed, fedBytes int
	// attempts is the number of attempts that the tasks in this inbox have in progress.
	attempts int

	resting bool  // the inbox is listed in mail.resting
	timer   int64 // the inbox's due time in the timer table; 0 if none is known
	// timerUnsure is set if only a sweep has reported the timer. A commit may have deleted the
	// timer since the sweep read it.
	timerUnsure bool
}

func (g *grain) inbox() *inbox {
	if g.extra == nil {
		return nil
	}
	return g.extra.inbox
}

func (g *grain) ownInbox() *inbox {
	x := g.extras()
	if x.inbox == nil {
		x.inbox = new(inbox)
	}
	return x.inbox
}

// inUse reports whether outgoing messages or attempts refer to the inbox, which must then stay in
// memory.
func (ib *inbox) inUse() bool { return ib.away > 0 || ib.attempts > 0 }

// count updates the inbox's totals for a message that was added (n is 1) or removed (n is -1).
func (ib *inbox) count(g *grain, msg *message, n int) {
	ib.bytes += n * msg.bytes
	if msg.ofFeed() {
		ib.fed += n
		ib.fedBytes += n * msg.bytes
	}
	ib.replyBytes += n * msg.replyBytes()
	if msg.sentBy(g) {
		msg.reminder = msg.GetDueAtMs() != 0 && msg.GetRefusal() == nil
		ib.own += n
		ib.ownBytes += n * (msg.bytes - msg.replyBytes())
	}
}

// weighedEntries is the number of an inbox's messages of subscriptions that count toward the
// resident limit. If all of them counted, one subscriber could make its shard refuse every delivery.
const weighedEntries = 2 * defaultWindow

// weight returns how much the inbox counts toward the resident limit.
func (ib *inbox) weight() int { return len(ib.messages) - max(0, ib.fed-weighedEntries) }

// clogged reports whether the inbox is full, or has a large backlog behind a message whose handler
// fails. A backlog alone does not clog the inbox: if the handler succeeds or is still running, new
// messages simply wait.
func (ib *inbox) clogged(g *grain, backlog int) bool {
	n, bytes := len(ib.messages)-ib.fed, ib.bytes-ib.replyBytes-ib.fedBytes
	if n >= inboxMessages || bytes >= inboxBytes {
		return true
	}
	if n < backlog && bytes < mailBytes || g.is(busy) {
		return false
	}
	first := slices.IndexFunc(ib.messages, func(msg *message) bool { return !msg.kept() && !msg.sentBy(g) && !msg.ofFeed() })
	return first >= 0 && ib.messages[first].GetFailures() > 0 && !ib.messages[first].awaitsMethod()
}

// next returns the message to process now, or nil. The result is normally the first message that is
// due. A failed message is ordered by the time of its retry instead, so that a handler that takes
// long to fail cannot starve other messages.
func (ib *inbox) next(now int64) (found *message) {
	ib.each(func(msg *message) bool {
		if msg.GetNextAtMs() > now {
			return true
		}
		if found == nil || max(msg.GetNextAtMs(), msg.GetSentAtMs()) < found.GetNextAtMs() {
			found = msg
		}
		return msg.GetFailures() > 0
	})
	return found
}

// due returns when the inbox next needs a turn, or 0 if the inbox needs no turn.
func (ib *inbox) due() (first int64) {
	ib.each(func(msg *message) bool {
		first = earlier(first, msg.GetNextAtMs())
		return true
	})
	return first
}

// This method calls the given function for every message that can run as soon as it is due. It
// stops if the function returns false. A message is skipped if an earlier message with the same
// sender and receiver has failed and must go first. Reminders are exempt from this ordering. The
// entries of a feed always stay in order.
func (ib *inbox) each(visit func(*message) bool) {
	var failed []*message
	var stalled stalledFeeds
	for _, msg := range ib.messages {
		switch {
		case msg.kept() || msg.queued():
			continue
		case msg.ofFeed():
			if !stalled.admit(msg) {
				continue
			}
		case msg.reminder:
		case slices.ContainsFunc(failed, msg.samePair):
			continue
		case msg.GetFailures() > 0 && msg.GetFailures() < orderedAttempts:
			failed = append(failed, msg)
		}
		if !visit(msg) {
			return
		}
	}
}

// timerPassed reports whether the inbox's timer has expired. If so, either a message is due or the
// timer must be rescheduled.
func (ib *inbox) timerPassed(now int64) bool { return ib.timer != 0 && ib.timer <= now }
