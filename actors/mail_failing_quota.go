package actors

import (
	"slices"

	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/internal/kind"
)

// A message whose handler fails holds back the later messages of its sender. They must not fill the inbox, which
// all senders need. So the failing senders of an inbox share a much lower limit, beyond which it has no room for them.
// A message that its handler has put off counts as failing here, because it holds back just as many.

// failingSenders describes the other grains that have a failing message in an inbox.
type failingSenders struct {
	each    map[keyID]*failingSender
	waiting volume         // all their messages
	barred  *barredSenders // a cache, or nil
}

// barredSenders are the failing senders that are not stuck yet.
type barredSenders struct {
	all   []messaging.Grain
	since int64 // the first of their failures
}

type failingSender struct {
	hash    messaging.Grain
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
		f.waiting.add(msg.volume(), n)
	}
}

// forget is called when a message has left the inbox, or no longer fails.
func (f *failingSenders) forget(msg *message) {
	if s := f.of(msg); s != nil && s.failed == msg {
		from, _ := msg.orderedSender()
		delete(f.each, from)
		f.waiting.add(s.waiting, -1)
		if f.barred != nil && slices.Contains(f.barred.all, s.hash) {
			f.barred = nil
		}
	}
}

// note is called after a message has been added or has changed. The argument "among" includes all messages of its sender in the inbox.
func (f *failingSenders) note(g *grain, msg *message, among []*message, now int64) {
	if msg.failedAt == 0 && (msg.GetFailure() != "" || msg.putOff()) {
		msg.failedAt = max(1, now)
	}
	if !msg.failsItself() && !msg.putOff() {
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
	f.each[from] = &failingSender{hash: messaging.GrainAt(kind.Address{Kind: from.kind, Key: from.key}), failed: msg}
	if f.barred != nil && len(f.barred.all) < maxBarred {
		f.barred = nil
	}
	if len(f.each) > maxBarred { // they have exceeded their limit, whatever else they have sent
		among = []*message{msg}
	}
	for _, other := range among {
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

// maxBarred limits the senders that an inbox bars. The others can still fill it.
const maxBarred = 1000

// notStuck returns the senders whose first failure was after the given time. The caller may keep the result.
func (f *failingSenders) notStuck(after int64) barredSenders {
	if f.barred != nil && f.barred.since > after {
		return *f.barred
	}
	b := &barredSenders{since: messaging.Never}
	for _, one := range f.each {
		if len(b.all) == maxBarred {
			break
		}
		if one.failed.failedAt > after {
			b.all = append(b.all, one.hash)
			b.since = min(b.since, one.failed.failedAt)
		}
	}
	f.barred = b
	return *b
}
