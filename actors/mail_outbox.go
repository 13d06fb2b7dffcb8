package actors

import (
	"context"
	"log/slog"
	"strconv"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A shard's outbox (messaging.Outbox) keeps its messages to other shards. This file connects the outbox to the
// inboxes of the senders and to the dispatcher, and accepts the deliveries in the receiving shard.

// Carrier takes deliveries to shards on other nodes.
type Carrier interface {
	// Carry does not block. It calls done once the messages are durable at the destination shard, or with an error if it
	// cannot confirm that. Each message is an encoded MessageRecord. The first argument of done includes the grains of
	// that shard that slow their senders.
	Carry(ctx context.Context, to, from uint32, numbers []uint64, messages [][]byte, done func([]*quernv1.PeerBacklog, error))
}

// outgoing is an entry of a shard's outbox.
type outgoing = messaging.OutboxEntry[*message]

// delivery holds copies of messages that are on their way to one shard.
type delivery struct {
	origin   uint32
	queue    *messaging.OutboxQueue[*message] // takes the result; nil if the sender is on another node
	messages []*message                       // the receiving shard takes them, and leaves nil
}

func (d *delivery) bytes() (n int) {
	for _, msg := range d.messages {
		n += msg.bytes
	}
	return n
}

func originOf(shard uint32) string { return strconv.FormatUint(uint64(shard), 10) }

// outboxHost implements messaging.OutboxShard.
type outboxHost struct{ shardHost }

// Encode does not keep the encoded form of a request that is a value, because a receiver on this node would not use it.
func (h outboxHost) Encode(b []byte, msg *message) (_ []byte, err error) {
	if msg.value == nil || msg.Request != nil {
		return msg.encode(b)
	}
	scratch := &h.mail.scratch
	if *scratch, err = msg.value.Append((*scratch)[:0]); err != nil {
		return b, err
	}
	msg.Request = *scratch
	b, err = msg.encode(b)
	msg.Request = nil
	return b, err
}

func (outboxHost) Decode(b []byte) (*message, int, error) {
	msg, err := decodeMessage(0, b)
	return msg, msg.bytes, err
}

func (h outboxHost) MayStoreParcels() bool { return h.owner.rt.mayStoreParcels() }

func (h outboxHost) Send(queue *messaging.OutboxQueue[*message], batch []outgoing) {
	s := h.owner
	s.counts.deliveries.Add(1)
	if s.rt.cfg.Carrier != nil && !s.rt.shards[queue.To()].ownership.isOwned() {
		s.rt.mail.dispatcher.carry(queue.To(), s.id, batch, queue.Finish)
		return
	}
	d := &delivery{origin: s.id, queue: queue, messages: make([]*message, len(batch))}
	for i, e := range batch {
		d.messages[i] = s.mail.forward(e.Message)
		d.messages[i].number = e.Number
	}
	s.rt.mail.dispatcher.enqueue(queue.To(), d)
}

func (h outboxHost) Released(entries []outgoing) {
	for _, e := range entries {
		if isOrphan(&e) {
			h.mail.orphans--
		}
		h.owner.rt.pools.messages.put(e.Message)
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
		if isOrphan(&e) {
			ml.orphans++
		}
	}
	ml.publishCarried()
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

// isOrphan reports whether a message has been loaded, and should count against the limit of its sender, but does not yet.
func isOrphan(e *outgoing) bool {
	msg := e.Message
	return msg.stored && e.Away == nil && msg.GetRefusal() == nil && !msg.ofFeed()
}

// adoptOrphans links g's messages in the outbox to g's inbox, so that those messages count against g's
// limit. Only messages that were loaded before the inbox need to be linked in this way.
func (ml *mail) adoptOrphans(g *grain, ib *inbox) {
	if ml.orphans == 0 {
		return
	}
	for _, e := range ml.shard.outbox.All() {
		if isOrphan(e) && e.Message.sentBy(g) {
			e.Away = &ib.away
			ib.away.Messages++
			ib.away.Bytes += e.Bytes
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
	return s.rt.work.outbox.isReachedBy(4*n, 4*bytes) || ml.exceedsTransitShare()
}

// retryOutbox repeats the deliveries and the load that have failed. An inactive shard must not load its
// outbox: either another node owns the shard now, or a commit may still change the stored outbox.
func (ml *mail) retryOutbox() {
	if s := ml.shard; s.ownership.active() {
		s.outbox.Retry()
	}
}

// publishOutbox updates the metrics, and the shard's part of Runtime.workBytes.
func (ml *mail) publishOutbox() {
	s := ml.shard
	paused := 0
	if s.outbox.Paused() {
		paused = 1
	}
	publishCount(&s.counts.outgoing, s.outbox.Len())
	carried, carriedBytes := s.outbox.Carried()
	publishCount(&s.counts.outboxMemory, s.outbox.Bytes()+carriedBytes+(s.outbox.Len()+carried)*messageOverhead)
	publishCount(&s.counts.paused, paused)
}

// deliveryTurn is the work that accepts deliveries from other shards.
type deliveryTurn struct {
	deliveries []*delivery
	loads      uint8 // the number of loads of subscribers for which the turn has waited
	// lastLoad is the number of grains that had been requested at the latest of those waits.
	lastLoad uint64
	// follows is the shard's latest number at the last change of accepted; see mail.awaitCarried.
	follows  uint64
	accepted acceptedPart
}

// needs must not include needsRepeat, because a turn uses up its deliveries.
func (*deliveryTurn) needs() needs { return needsWorker }

func (t *deliveryTurn) turn(s *shard, _ *grain, c *call) {
	ml := &s.mail
	if !ml.acceptDelivery(c) || ml.awaitCarried(c, t) || s.subscriptions.awaitSubscribers(c, t) {
		return
	}
	ml.beginDelivery(c)
	flags := grainFlags(0)
	for _, d := range t.deliveries {
		flags |= ml.receive(d, c)
	}
	if flags&dirty != 0 && t.deliveries[0].queue == nil { // another node waits for the acknowledgment
		s.gate.awaitForMessages()
	}
	ml.endDelivery(c, flags)
}

var errBackingOff = failure.New(failure.Overloaded, "the store has refused the shard's last commit")

// acceptDelivery reports whether the shard can accept messages from other shards now. If not, it has
// queued or refused the call that brings them.
func (ml *mail) acceptDelivery(c *call) bool {
	s := ml.shard
	if ml.awaitOutbox(c) {
		return false
	}
	if s.box.cycle < ml.pace.deliveriesFrom {
		s.box.yield(c)
		return false
	}
	if s.residents.overfull() {
		s.refuse(c, errMemoryFull)
		return false
	}
	if carried, _ := s.outbox.Carried(); carried > 0 && s.timers.BackingOff() { // each refused commit would bring them back at once
		c.complete(errBackingOff)
		return false
	}
	if s.residents.backedUp() {
		s.subscriptions.awaitLoad(c)
		return false
	}
	return true
}

// beginDelivery prepares a call to run the handlers of the messages that it brings.
func (ml *mail) beginDelivery(c *call) {
	c.epoch = ml.shard.ownership.epoch()
	c.wrote = true
}

// endDelivery answers that call, once the changes with the given flags are durable.
func (ml *mail) endDelivery(c *call, flags grainFlags) {
	c.identity = kind.Identity{} // clear the identity of the last message
	ml.shard.gate.answerUnhurried(nil, flags, c, nil)
}

// flagsOf returns the flags that a grain would have if it had changes in the given commits.
func flagsOf(pending messaging.Pending) (flags grainFlags) {
	if pending&messaging.Dirty != 0 {
		flags |= dirty
	}
	if pending&messaging.Committing != 0 {
		flags |= committing
	}
	return flags
}
