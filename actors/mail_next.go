package actors

import (
	"slices"

	"github.com/quern-io/quern/actors/internal/host"
)

// This file chooses the message of an inbox that runs next.

// next returns the message to process now, or nil. The result is normally the first message that is
// due. A failed message is ordered by the time of its retry instead, so that a handler that takes
// long to fail cannot starve other messages. Very many failed messages take turns instead; see skipped.
func (ib *inbox) next(now int64) (found *message) {
	ib.each(now, func(msg *message) bool {
		if msg.GetNextAtMs() > now {
			return true
		}
		if found == nil || msg.overtakes(found) {
			found = msg
		}
		return msg.GetFailures() > 0 && !ib.skipsFailed
	})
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

// overtakes reports whether the message was due before the retry of an earlier message that has failed.
func (msg *message) overtakes(earlier *message) bool {
	return earlier.GetFailures() > 0 && max(msg.GetNextAtMs(), msg.GetSentAtMs()) < earlier.GetNextAtMs()
}

// due returns when the inbox next needs a turn, or 0 if the inbox needs no turn. If several messages
// are due now, the result is the time of any of them.
func (ib *inbox) due(now int64) (first int64) {
	if msg := ib.schedule.First(); msg != nil {
		first = msg.GetNextAtMs()
	}
	if ib.waits != nil || ib.overflow != nil {
		first = host.Earlier(first, now+waitTimer)
	}
	ib.each(now, func(msg *message) bool {
		first = host.Earlier(first, msg.GetNextAtMs())
		return first > now
	})
	return host.Earlier(first, ib.skipped.end())
}

// each calls the given function for every message that can run as soon as it is due. It
// stops if the function returns false. A message is skipped if an earlier message with the same
// sender and receiver has failed or waits for room. The schedule is not visited. The
// entries of a feed always stay in order.
func (ib *inbox) each(now int64, visit func(*message) bool) {
	var failed failedPairs
	var stalled stalledFeeds
	messages := ib.messages
	if ib.waits != nil || ib.skipsFailed {
		messages = messages[ib.skip(now):]
	}
	for _, msg := range messages {
		switch {
		case msg.kept() || msg.queued() || ib.waits.holds(msg):
			continue
		case msg.ofFeed():
			if !stalled.mayRun(msg) {
				continue
			}
		case failed.has(msg), ib.skipped != nil && ib.skipped.failed.has(msg):
			continue
		case msg.GetFailures() > 0:
			failed.add(msg)
			ib.skipsFailed = ib.skipsFailed || len(failed.more) >= manyFailedPairs
		}
		if !visit(msg) {
			return
		}
	}
}

const (
	// manyFailedPairs is about the number of failed messages from which an inbox skips them.
	manyFailedPairs = 32
	// skippedPerMs is the number of skipped messages for each millisecond between two passes.
	skippedPerMs = 100
)

// skipped describes the messages at the start of an inbox that cannot run. Thousands of them can wait for room or for their
// retries, and no turn may have to visit them all. So the turns pass through the failed messages once, and run those that are
// due. The next pass begins when a skipped one is due, but only after a pause, which leaves time for the later messages.
type skipped struct {
	n      int
	failed failedPairs
	// due is the first retry among them, and pausesUntil is 0 until the pass has ended.
	due, pausesUntil int64
}

// end returns the time of the next pass, or 0 if none is planned.
func (sk *skipped) end() int64 {
	if sk == nil || sk.due == 0 || sk.pausesUntil == 0 {
		return 0
	}
	return max(sk.due, sk.pausesUntil)
}

// skip extends the skipped messages, and returns their number.
func (ib *inbox) skip(now int64) int {
	if end := ib.skipped.end(); ib.skipped == nil || (end != 0 && end <= now) {
		ib.skipped = new(skipped)
	}
	sk := ib.skipped
	for ; sk.n < len(ib.messages); sk.n++ {
		msg := ib.messages[sk.n]
		if ib.waits.holds(msg) || (!msg.ofFeed() && sk.failed.has(msg)) {
			continue
		}
		if msg.GetFailures() == 0 || !ib.skipsFailed || msg.ofFeed() || msg.kept() {
			break
		}
		if msg.GetNextAtMs() <= now {
			return sk.n
		}
		sk.failed.add(msg)
		sk.due = host.Earlier(sk.due, msg.GetNextAtMs())
	}
	if sk.pausesUntil == 0 {
		sk.pausesUntil = now + int64(sk.n/skippedPerMs)
		ib.skipsFailed = sk.failed.n > 0
	}
	return sk.n
}

// unskip must be called before a message changes, or leaves the field messages.
func (ib *inbox) unskip(msg *message) {
	if sk := ib.skipped; sk != nil && sk.n > 0 && msg.number <= ib.messages[sk.n-1].number {
		ib.skipped = nil
	}
}

// failedPairs is a set of messages, which finds those with the same sender and receiver. It is usually empty or tiny.
type failedPairs struct {
	few  [4]*message
	n    int
	more map[messagePair]struct{}
}

func (f *failedPairs) add(msg *message) {
	if f.n < len(f.few) {
		f.few[f.n] = msg
		f.n++
		return
	}
	if f.more == nil {
		f.more = make(map[messagePair]struct{})
	}
	f.more[msg.pair()] = struct{}{}
}

func (f *failedPairs) has(msg *message) bool {
	if f.n == 0 {
		return false
	}
	_, found := f.more[msg.pair()]
	return found || slices.ContainsFunc(f.few[:f.n], msg.samePair)
}
