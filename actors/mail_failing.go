package actors

import "github.com/quern-io/quern/actors/internal/isolation/crashes"

// A message whose handler fails holds back the later messages of its sender. They must not fill the inbox, which
// all senders need. So the failing senders of an inbox get equal shares of a much lower limit, and only the messages
// beyond a sender's share return to it.

// failingSenders describes the other grains that have a failing message in an inbox.
type failingSenders struct {
	each    map[keyID]*failingSender
	waiting int // the number of all their messages
}

type failingSender struct {
	failed  *message
	waiting volume // includes the failed message
}

// orderedSender returns the grain that has sent a message. The second result is false for the reminders, the returned
// messages and the entries of feeds, which have their own limits.
func (msg *message) orderedSender() (keyID, bool) {
	return keyID{msg.GetFromKind(), msg.GetFromKey()}, !msg.reminder && msg.GetRefusal() == nil && !msg.ofFeed()
}

// of returns the sender of a message, or nil if that is not failing.
func (f *failingSenders) of(msg *message) *failingSender {
	if len(f.each) == 0 {
		return nil
	}
	if from, ok := msg.orderedSender(); ok {
		return f.each[from]
	}
	return nil
}

// count is like inbox.count.
func (f *failingSenders) count(msg *message, n int) {
	if s := f.of(msg); s != nil {
		s.waiting.add(msg.volume(), n)
		f.waiting += n
	}
}

// forget is called when a message has left the inbox, or no longer fails.
func (f *failingSenders) forget(msg *message) {
	if s := f.of(msg); s != nil && s.failed == msg {
		from, _ := msg.orderedSender()
		delete(f.each, from)
		f.waiting -= s.waiting.n
	}
}

// noteFailure updates the failing senders after a message has been added or has changed.
func (ib *inbox) noteFailure(g *grain, msg *message) {
	f := &ib.failing
	if !msg.failsItself() {
		f.forget(msg)
		return
	}
	from, ok := msg.orderedSender()
	if !ok || msg.sentBy(g) || f.each[from] != nil {
		return
	}
	if f.each == nil {
		f.each = make(map[keyID]*failingSender)
	}
	f.each[from] = &failingSender{failed: msg}
	for _, other := range ib.messages {
		if other.samePair(msg) {
			f.count(other, 1)
		}
	}
}

// failsItself reports whether the last try of a message has failed through a fault of its handler. A message that is
// only suspected of a crash counts once it is parked, or has a long delay.
func (msg *message) failsItself() bool {
	if msg.GetFailure() == "" || msg.kept() || msg.awaitsKind() || msg.awaitsMethod() || msg.isBlocked() {
		return false
	}
	return !crashes.Delayed(&msg.MessageRecord) || msg.GetFailures() >= manyFailures
}

// unordered returns the number of the grain's tasks and refused messages, which are part of a backlog.
func (ib *inbox) unordered() int { return ib.schedule.Len() - ib.scheduled.n }

// clogged reports whether a sender is failing, and the backlog has reached the limit. The inbox then stays in
// memory while it is idle, because one that is not loaded accepts any message.
func (ib *inbox) clogged(limit int) bool {
	if len(ib.failing.each) == 0 {
		return false
	}
	n, bytes := ib.backlog()
	return n+ib.unordered() >= limit || bytes >= mailBytes
}

// backedUpByFailure reports whether an arriving message must return, because its sender has used up its share of the
// limit. Any other sender is turned away only if no share is left, because the handler then fails for everybody.
func (ib *inbox) backedUpByFailure(g *grain, arriving *message, limit int) bool {
	if !ib.clogged(limit) {
		return false
	}
	senders := len(ib.failing.each)
	retrying := g.is(busy | held) // the failed message may be about to succeed
	s := ib.failing.of(arriving)
	if s == nil {
		return senders >= limit && !retrying
	}
	if retrying && !s.failed.stuck() {
		return false
	}
	return s.waiting.n >= (limit-ib.unordered())/senders || s.waiting.bytes >= mailBytes/senders
}
