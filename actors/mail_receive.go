package actors

import (
	"github.com/quern-io/quern/actors/internal/outbox"
	"github.com/quern-io/quern/internal/kind"
)

// deliveryTurn is the work that accepts delivery batches from other shards.
type deliveryTurn struct {
	deliveries []*delivery
	loads      uint8 // the number of loads of subscribers for which the turn has waited
}

func (*deliveryTurn) needs() needs { return needsWorker }

func (t *deliveryTurn) turn(s *shard, _ *grain, c *call) {
	ml := &s.mail
	if !ml.admitDelivery(c) || s.subscriptions.awaitSubscribers(c, t) {
		return
	}
	ml.beginDelivery(c)
	flags := grainFlags(0)
	for _, d := range t.deliveries {
		flags |= ml.receive(d, c)
	}
	ml.endDelivery(c, flags)
}

// admitDelivery reports whether the shard can accept messages from other shards now. If not, it has
// queued or refused the call that brings them.
func (ml *mail) admitDelivery(c *call) bool {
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
	ml.shard.gate.answer(nil, flags, c, nil)
}

// receive delivers the messages of a batch that the shard has not accepted before. It returns the flags of
// the commits for which the acknowledgment must wait.
func (ml *mail) receive(d *delivery, c *call) grainFlags {
	from := ml.shard.outbox.From(d.origin)
	for i := range d.messages {
		msg := &d.messages[i]
		if from.Accept(msg.number) { // before the delivery, because the handler may never return
			ml.deliver(msg, c)
		}
	}
	return flagsOf(from.Pending())
}

// flagsOf returns the flags that a grain would have if it had changes in the given commits.
func flagsOf(pending outbox.Pending) (flags grainFlags) {
	if pending&outbox.Dirty != 0 {
		flags |= dirty
	}
	if pending&outbox.Committing != 0 {
		flags |= committing
	}
	return flags
}
