package actors

import (
	"slices"
	"sync"

	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Operators need to find the messages that keep failing or were refused. Each commit of an inbox therefore reports
// them to the shard's messaging.FailedMessages.

// ListedTroubles is the maximum number of grains with failed or refused messages that an activity report lists.
const ListedTroubles = messaging.MaxListed

func (r *Runtime) newMessageMonitor(shards int) *messaging.Monitor {
	var dropped []string
	for _, k := range r.catalog.Dropped() {
		dropped = append(dropped, k.Name())
	}
	return messaging.NewMonitor(messaging.MonitorConfig{
		Shards: shards, Paused: r.mail.startsPaused.Load, Log: r.log,
		HasInboxes: r.kinds.hasUserCode(),
		Dropped:    dropped,
	})
}

// failedMessagesHost implements messaging.MonitoredShard.
type failedMessagesHost struct{ shardHost }

func (h failedMessagesHost) Seen() int64 { return h.owner.clock.seen() }

func (h failedMessagesHost) RewriteTimers(due map[kind.Address]int64) { h.mail.overdue = due }

func (h failedMessagesHost) Unpark(grain kind.Address) {
	if index := h.owner.rt.catalog.Index(grain.Kind); index >= 0 {
		h.owner.queue(index, grain.Key, unpark{}, nil)
	}
}

// unpark is the work that releases the messages that release 0.5.0 has parked.
type unpark struct{}

func (unpark) needs() needs { return needsGrain | needsInbox | needsNoReply }

func (unpark) turn(s *shard, g *grain, c *call) {
	for _, msg := range slices.Collect(g.inbox().all) {
		if crashes.ParkedWithoutEvidence(&msg.MessageRecord) {
			s.mail.makeDue(g, msg, c.kindIndex)
		}
	}
	c.complete(nil)
}

// stuck reports whether the message needs an operator's attention.
func (msg *message) stuck() bool { return record.Stuck(&msg.MessageRecord) }

// failedOrRefused reports whether the message has failed, or was refused and waits for an operator.
func (msg *message) failedOrRefused() bool { return record.FailedOrRefused(&msg.MessageRecord) }

// noteFailures summarizes the failures of an inbox that is being committed.
func (ml *mail) noteFailures(g *grain, ib *inbox) {
	s := ml.shard
	var sum messaging.FailureSummary
	for q := range ib.queues.all {
		sum.Add(&q.first().MessageRecord, s.now())
	}
	for msg := range ib.schedule.Failures { // one message of each severity is enough
		sum.Add(&msg.MessageRecord, s.now())
	}
	at := g.address()
	s.failedMessages.Note(kind.Address{Kind: at.kind, Key: at.key}, sum)
}

// StuckInboxes locates the stuck messages of the shards that this node serves. It omits a shard if it
// cannot name all of that shard's inboxes that have such a message.
func (r *Runtime) StuckInboxes() []*quernv1.StuckInboxes {
	return r.messageMonitor.StuckInboxes(r.Serving)
}

// notice identifies a warning about a kind or a method that a node logs only once.
type notice struct{ kind, method string }

// notices remembers the notices that were logged. Its methods may be called concurrently.
type notices struct{ logged sync.Map }

// first reports whether this is the first call for a notice.
func (p *notices) first(n notice) bool {
	_, logged := p.logged.LoadOrStore(n, nil)
	return !logged
}
