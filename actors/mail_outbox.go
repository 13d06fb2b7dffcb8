package actors

import (
	"context"
	"log/slog"
	"strconv"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/outbox"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Package internal/outbox keeps the messages to other shards. This file connects it to the inboxes of their
// senders and to the dispatcher. The receiving side is in mail_receive.go.

// Carrier takes delivery batches to shards on other nodes.
type Carrier interface {
	// Carry returns once the messages are durable at the destination shard. Each message is an
	// encoded MessageRecord. Carry returns an error if it cannot confirm that the messages are
	// durable. The first result includes the grains of that shard that slow their senders.
	Carry(ctx context.Context, to, from uint32, numbers []uint64, messages [][]byte) ([]*quernv1.PeerBacklog, error)
}

// outgoing is an entry of a shard's outbox.
type outgoing = outbox.Entry[*message]

// delivery is a delivery batch: copies of messages that are on their way to one shard.
type delivery struct {
	origin   uint32
	queue    *outbox.Queue[*message] // takes the result; nil if the sender is on another node
	messages []message
}

func (d *delivery) bytes() (n int) {
	for i := range d.messages {
		n += d.messages[i].bytes
	}
	return n
}

func originOf(shard uint32) string { return strconv.FormatUint(uint64(shard), 10) }

// outboxHost implements outbox.Shard.
type outboxHost struct{ shardHost }

func (outboxHost) Encode(b []byte, msg *message) ([]byte, error) { return msg.encode(b) }

func (outboxHost) Decode(b []byte) (*message, int, error) {
	msg, err := decodeMessage(0, b)
	return msg, msg.bytes, err
}

func (h outboxHost) Send(queue *outbox.Queue[*message], batch []outgoing) {
	s := h.owner
	d := &delivery{origin: s.id, queue: queue, messages: make([]message, len(batch))}
	for i, e := range batch {
		e.Message.copyTo(&d.messages[i])
		d.messages[i].number = e.Number
	}
	s.counts.deliveries.Add(1)
	s.rt.mail.dispatcher.enqueue(queue.To(), d)
}

func (outboxHost) Released(entries []outgoing) {
	for _, e := range entries {
		if sender := e.Message.sender; sender != nil {
			sender.away--
		}
	}
}

func (h outboxHost) Loaded(added []outgoing, err error) {
	s, ml := h.owner, &h.mail
	if err != nil {
		if !reported(err) {
			s.rt.log.Error("cannot read the outbox; retrying", slog.Any("shard", s.id), slog.Any("err", err))
		}
		ml.outboxWaiters.fail(host.Unreadable(err))
		return
	}
	if s.rt.mail.startsPaused.Load() {
		s.outbox.Impose()
	}
	if ml.skippedTimer {
		s.timers.Again()
		ml.scheduleResidents()
	}
	for _, e := range added {
		if !e.Message.ofFeed() {
			ml.orphans++
		}
	}
	ml.outboxWaiters.resume()
}

// awaitOutbox reports whether the outbox has yet to be loaded. If so, awaitOutbox queues the call until
// the load has finished.
func (ml *mail) awaitOutbox(c *call) bool {
	s := ml.shard
	if s.outbox.Loaded() {
		return false
	}
	ml.outboxWaiters.add(&s.waiting, c)
	return true
}

// addToOutbox adds a message to the outbox. It counts against the limit of the given inbox, which may be nil.
func (ml *mail) addToOutbox(to uint32, msg *message, sender *inbox) {
	s := ml.shard
	msg.sender = sender
	if sender != nil {
		sender.away++
	}
	s.outbox.Add(to, outgoing{Message: msg, Number: s.numbers.next(), Bytes: msg.bytes})
	s.gate.charge(msg.bytes)
	s.needsFlush = true
}

// adoptOrphans links g's messages in the outbox to g's inbox, so that those messages count against g's
// limit. Only messages that were loaded before the inbox need to be linked in this way.
func (ml *mail) adoptOrphans(g *grain, ib *inbox) {
	if ml.orphans == 0 {
		return
	}
	for _, e := range ml.shard.outbox.All() {
		if msg := e.Message; msg.sender == nil && msg.GetRefusal() == nil && msg.sentBy(g) {
			msg.sender = ib
			ib.away++
			ml.orphans--
		}
	}
}

// crowded reports whether publishers must wait. They may fill only a quarter of the outbox, which
// leaves room for other messages.
func (ml *mail) crowded() bool {
	s := ml.shard
	local := &s.rt.mail.dispatcher.local
	n := int64(s.outbox.Len()) + local.n.Load()
	bytes := int64(s.outbox.Bytes()) + local.bytes.Load()
	return n >= outbox.MaxMessages/4 || bytes >= outbox.MaxBytes/4
}

// sendOutbox starts the delivery batches that are ready.
func (ml *mail) sendOutbox() {
	if s := ml.shard; s.outbox.Ready() && !s.ownership.leaseExpired() {
		s.outbox.Send()
	}
}

// retryOutbox repeats the deliveries and the load that have failed. An inactive shard must not load its
// outbox: either another node owns the shard now, or a commit may still change the stored outbox.
func (ml *mail) retryOutbox() {
	if s := ml.shard; s.ownership.active() {
		s.outbox.Retry()
	}
}

// publishOutbox updates the metrics.
func (ml *mail) publishOutbox() {
	s := ml.shard
	paused := 0
	if s.outbox.Paused() {
		paused = 1
	}
	publishCount(&s.counts.outgoing, s.outbox.Len())
	publishCount(&s.counts.paused, paused)
}
