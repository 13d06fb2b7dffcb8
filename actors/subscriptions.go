package actors

import (
	"log/slog"
	"slices"
	"time"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fanout"
)

// Grains send the entries of their feeds to subscribers in turns of their own, and everything that
// subscriptions store is a collection or a message; see package fanout. This file gives publishers
// those turns, as long as less than a quarter of the outbox is full. The subscribers' side is in
// subscriptions_receive.go.

const (
	// defaultWindow is the default of MailLimits.Window.
	defaultWindow = 256
	// publisherRetry is how many milliseconds a publisher waits at most before it checks again
	// whether the outbox has room.
	publisherRetry = int64(time.Second / time.Millisecond)
	// localPoll is the interval at which a shard with waiting publishers checks the local queues,
	// which do not tell the sending shard when they have room.
	localPoll = time.Millisecond
	// resumedPublishers is the number of waiting publishers that are resumed at a time.
	resumedPublishers = 16
)

// subscriptions is the part that moves the entries of feeds from publishers to subscribers.
type subscriptions struct {
	part
	// crowded holds the publishers that wait for room in the outbox. Each of them also has a timer,
	// so an entry may be dropped.
	crowded map[*grain]struct{}
	polling bool // a check of the local queues is scheduled
	// loading holds the deliveries that wait for their subscribers to be loaded.
	loading waitQueue
	// acks holds the acknowledgments that the next commit sends, by publisher.
	acks map[keyID][]*ack
}

func (sb *subscriptions) audit(a *audit) { a.waiting += sb.loading.len() }

// rollback discards the acknowledgments, because their checkpoints have returned to their inboxes.
func (sb *subscriptions) rollback() { sb.acks = nil }

// reset passes the waiting deliveries to the next activation.
func (sb *subscriptions) reset() { sb.shard.ownership.deferAll(&sb.loading) }

// newFanout returns the settings that turns need for subscriptions.
func (r *Runtime) newFanout(shards uint32) *kind.Fanout {
	return &kind.Fanout{Shards: shards, Window: uint64(r.cfg.Mail.Window), StoredName: func(name string) string {
		if index := r.catalog.Index(name); index >= 0 {
			return r.kinds[index].kind.Name()
		}
		return name
	}}
}

// ofFeed reports whether the message belongs to a subscription. Such a message does not count
// toward the limits of its sender or its recipient, because the subscription's window and
// MailLimits.Entries limit it.
func (msg *message) ofFeed() bool { return fanout.IsMethod(msg.GetMethod()) }

// publishes reports whether the message gives a publisher a turn. msg may be nil.
func (msg *message) publishes() bool { return msg != nil && msg.GetMethod() == fanout.MethodPublish }

// finishTurn acts on the report of a turn of g that has succeeded.
func (sb *subscriptions) finishTurn(g *grain, report *kind.Publishing) {
	s := sb.shard
	for _, feed := range report.Due {
		sb.wake(g, feed)
	}
	if report.Started > 0 {
		s.counts.subscribed.Add(report.Started)
	}
	if report.Ended > 0 {
		s.counts.subscriptionsEnded.Add(report.Ended)
		s.rt.log.Warn("subscriptions ended", slog.String("kind", g.kind.kind.Name()), slog.String("key", g.key),
			slog.Uint64("subscriptions", report.Ended), slog.String("reason", report.Why))
	}
}

// wake sends a publisher the message that lets it publish a feed, unless such a message is already
// waiting. The message is committed with the turn that made it necessary, so publishing continues
// after a restart.
func (sb *subscriptions) wake(g *grain, feed string) {
	s := sb.shard
	for waiting := range g.ownInbox().queues.sentBy(g.key) {
		if waiting.publishes() && waiting.GetName() == feed {
			return
		}
	}
	self := keyID{g.kind.kind.Name(), g.key}
	msg := sb.newMessage(self, self, fanout.MethodPublish, []byte(feed))
	msg.Name, msg.chain = feed, s.mail.chain()
	s.mail.deliver(msg, nil)
}

// newMessage returns a message that the runtime sends on behalf of a grain.
func (sb *subscriptions) newMessage(from, to keyID, method string, request []byte) *message {
	s := sb.shard
	msg := s.rt.pools.messages.get()
	msg.Kind = to.kind
	msg.Key = to.key
	msg.Method = method
	msg.Request = request
	msg.FromKind, msg.FromKey = from.kind, from.key
	msg.OriginShard, msg.OriginNumber = s.id, s.numbers.next()
	msg.SentAtMs = s.now()
	msg.bytes = msg.measure()
	return msg
}

// delayPublisher reports whether a publisher has to wait for room in the outbox. If so, it
// postpones the publisher's message, and lets the grain's other messages go first.
func (sb *subscriptions) delayPublisher(g *grain, msg *message) bool {
	s := sb.shard
	if !s.mail.crowded() {
		return false
	}
	if sb.crowded == nil {
		sb.crowded = make(map[*grain]struct{})
	}
	sb.crowded[g] = struct{}{}
	msg.NextAtMs = s.now() + publisherRetry
	s.mail.markChanged(g, msg)
	return true
}

// resumePublishers resumes some of the waiting publishers if the outbox has room. Their turns cause
// another call of resumePublishers.
func (sb *subscriptions) resumePublishers() {
	s := sb.shard
	if len(sb.crowded) == 0 {
		return
	}
	if s.mail.crowded() {
		sb.pollLocalQueues()
		return
	}
	resumed := 0
	for g := range sb.crowded {
		delete(sb.crowded, g)
		if ib := g.inbox(); ib != nil && !g.is(dropped) {
			for _, msg := range slices.Collect(ib.queues.sentBy(g.key)) {
				if msg.publishes() && msg.GetFailures() == 0 {
					s.mail.retry(g, ib, msg, s.rt.catalog.StoredIndex(g.kind.kind.Name()))
					resumed++
				}
			}
		}
		if resumed >= resumedPublishers {
			return
		}
	}
}

func (sb *subscriptions) pollLocalQueues() {
	if s := sb.shard; s.rt.mail.local && !sb.polling {
		sb.polling = true
		s.activation.postAfter(localPoll, func() { sb.polling = false })
	}
}
