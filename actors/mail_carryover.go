package actors

import (
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/messaging"
)

// The messages that are left in a shard's queue when its commit starts become its carryover. That commit stores them together,
// and they go on running from memory, before all that arrive later. Package messaging keeps them in the outbox.

// carryPatience is the age, in milliseconds, from which a carried message only enters its inbox. The handlers are then too slow
// for their messages, and only inboxes take turns and slow their senders.
const carryPatience = int64(500 * time.Millisecond / time.Millisecond)

// beginCommit makes the commit that is starting store the messages that are left in the shard's queue.
func (ml *mail) beginCommit() {
	s := ml.shard
	left := slices.DeleteFunc(ml.leaveJoint(), func(msg *message) bool { return msg.copiedBy != nil && !ml.acceptCopy(msg) })
	if len(left) == 0 {
		return
	}
	if !s.outbox.StoresParcels() {
		for _, msg := range left {
			ml.deliver(msg, nil)
		}
		return
	}
	for _, msg := range left {
		s.outbox.CarryOver(msg, s.numbers.next(), msg.bytes)
	}
	s.counts.carried.Add(uint64(len(left)))
	ml.publishCarried()
}

// publishCarried tells the shard's queue how many messages the carryover has, so that a worker comes for them.
func (ml *mail) publishCarried() {
	queue := ml.queue()
	carried, _ := ml.shard.outbox.Carried()
	queue.mu.Lock()
	queue.carried = carried
	needsWorker := carried > 0 && !queue.queued
	queue.queued = queue.queued || needsWorker
	queue.mu.Unlock()
	if needsWorker {
		queue.of.add(queue, false)
	}
}

// carriesMuch reports whether the carryover takes as much memory as a commit may.
func (ml *mail) carriesMuch() bool {
	n, bytes := ml.shard.outbox.Carried()
	return n > 0 && !ml.shard.gate.mayQueue(bytes+n*messageOverhead)
}

// awaitCarried reports whether the carryover still has messages that it had at the first turn of a delivery. They may come from
// the same senders. If so, awaitCarried has arranged for some of them to run, and for another turn of c.
//
// Meanwhile, a commit may carry over copies of the delivery's first messages. The wait then begins again, so that the rest follow them.
func (ml *mail) awaitCarried(c *call, t *deliveryTurn) bool {
	s := ml.shard
	now := acceptedPart{activation: s.activation, rollbacks: ml.rollbacks, messages: ml.countRepeats(t.deliveries)}
	if now != t.accepted {
		t.follows, t.accepted = s.numbers.latest(), now
	}
	if !s.outbox.CarriesUpTo(t.follows) {
		return false
	}
	s.queue(0, "", carriedTurn{}, nil)
	s.box.yield(c)
	return true
}

// acceptedPart tells whether the shard has accepted further messages of a delivery. Their number can fall and rise again
// with a rollback or a new activation.
type acceptedPart struct {
	activation *activation
	rollbacks  uint64
	messages   int
}

// countRepeats returns the number of messages in the deliveries that the shard has already accepted.
func (ml *mail) countRepeats(deliveries []*delivery) (n int) {
	for _, d := range deliveries {
		from := ml.shard.outbox.From(d.origin)
		for _, msg := range d.messages {
			if !from.Has(msg.number) {
				break
			}
			n++
		}
	}
	return n
}

// carriedTurn is the work that advances the carryover for a delivery, which must not overtake it. The worker that would do
// so may be the one that runs the delivery.
type carriedTurn struct{}

func (carriedTurn) needs() needs { return needsWorker | needsNoReply }

func (carriedTurn) turn(s *shard, _ *grain, c *call) {
	if s.mail.acceptDelivery(c) {
		s.mail.runCarried(c, localDelivery)
		c.complete(nil)
	}
}

func (ml *mail) acceptCarried() *message {
	msg, err := ml.shard.outbox.AcceptCarried()
	if err != nil {
		panic(err) //nolint:forbidigo // the shard has encoded a message that it cannot decode
	}
	return msg
}

// runCarried delivers up to a number of messages of the carryover, or messaging.DeliveryBytes.
func (ml *mail) runCarried(c *call, length int) {
	s := ml.shard
	ml.beginDelivery(c)
	s.needsFlush = true
	carried, _ := s.outbox.Carried()
	for n, bytes := 0, 0; n < min(carried, length) && bytes < messaging.DeliveryBytes; n++ {
		msg := ml.acceptCarried() // before the delivery, because the handler may never return
		bytes += msg.bytes
		if s.now()-msg.GetSentAtMs() < carryPatience {
			ml.deliver(msg, ml.runnerOf(msg, c))
		} else {
			ml.deliver(msg, nil)
		}
	}
}
