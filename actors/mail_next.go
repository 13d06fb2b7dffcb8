package actors

import "github.com/quern-io/quern/actors/internal/host"

// This file chooses the message of an inbox that runs next.

// next returns the message to process now, or nil. The result is normally the first message that is
// due. A failed message is ordered by the time of its retry instead, so that a handler that takes
// long to fail cannot starve other messages.
func (ib *inbox) next(now int64) *message {
	found, due := ib.firstQueued()
	if due > now {
		found = nil
	}
	switch first := ib.schedule.First(); {
	case first == nil || first.GetNextAtMs() > now:
		return found
	case found == nil:
		return first
	case found.number < first.number && !first.overtakes(found), found.number > first.number && found.overtakes(first):
		return found
	case (ib.own.n >= mailLimit/2 || ib.own.bytes >= mailBytes/2) && ib.overtaken < cycleMessages && found.GetFailures() == 0:
		// Many reminders that are due at once must not fill the inbox with the messages that they send.
		return found
	default:
		return first
	}
}

// firstQueued returns the message of the queues that is due first, and its time. The message is nil if none needs a turn.
func (ib *inbox) firstQueued() (msg *message, due int64) {
	if q := ib.queues.ready.top(); q != nil {
		msg, due = q.first(), q.due
	}
	if q := ib.queues.crowd.top(); q != nil {
		if at := max(q.due, ib.held.restsUntil); msg == nil || at <= due {
			return q.first(), at
		}
	}
	return msg, due
}

// overtakes reports whether the message was due before the retry of an earlier message that has failed.
func (msg *message) overtakes(earlier *message) bool {
	return earlier.GetFailures() > 0 && max(msg.GetNextAtMs(), msg.GetSentAtMs()) < earlier.GetNextAtMs()
}

// due returns when the inbox next needs a turn, or 0 if the inbox needs no turn.
func (ib *inbox) due(now int64) int64 {
	_, first := ib.firstQueued()
	if msg := ib.schedule.First(); msg != nil {
		first = host.Earlier(first, msg.GetNextAtMs())
	}
	if ib.waits != nil || ib.overflow != nil {
		first = host.Earlier(first, now+waitTimer)
	}
	return first
}
