package actors

import (
	"sync"
	"sync/atomic"

	"github.com/quern-io/quern/actors/internal/messaging"
)

// Each shard has a local queue, through which the other shards of the node pass it messages in memory. If the store is
// durable, those are offers; see mail_ahead.go. A single node whose store is not durable passes the messages themselves,
// without an outbox. If such a node crashes, all its shards lose their data together, so no message can be lost or
// repeated between two of its shards.

// localMessage is either a message or an offer.
type localMessage struct {
	message *message
	from    *activation
	offer   messaging.Offer
}

// localQueues holds the local queues of a runtime.
type localQueues struct {
	to      []localQueue  // indexed by destination shard
	refused []*localQueue // retried by the next dispatcher.watch; protected by dispatcher.mu
	// n and bytes count the messages, but not the offers.
	n, bytes atomic.Int64
	// arrived counts the messages that have left the queues.
	arrived atomic.Int64
}

// localQueue holds the messages that are on their way to one shard. It implements dispatchable,
// work and op.Completer.
type localQueue struct {
	of *dispatcher
	to uint32

	// mu protects the fields below, except that the receiving shard uses sent, arrived, early, n and bytes during a
	// dispatch. It may be locked while dispatcher.mu is held, but not the other way around.
	mu      sync.Mutex
	refused bool           // the shard has rejected the last dispatch
	queued  bool           // the queue is waiting for a worker, or is being dispatched
	pending []localMessage // messages added since the field sent was last filled
	// sent holds the messages that are being dispatched. The field "arrived" counts how
	// many of those messages have been delivered. The delivered messages are at the start of the
	// slice, and have been cleared.
	sent     []localMessage
	arrived  int
	early    bool     // the next offer has already waited once for a delivery
	n, bytes int      // number and size of the messages delivered since the last Completed
	senders  callList // calls whose replies are delayed until the queue has caught up
}

// localDelivery is the number of messages that a shard accepts at a time, before other calls get their
// turns. If more than localDelivery messages are pending for a shard, the reply to a call that sends
// another message is delayed until the queue has caught up. Otherwise messages would wait long enough
// to drop out of the processor's cache, and cost more.
const localDelivery = 64

func (local *localQueues) init(dp *dispatcher) {
	local.to = make([]localQueue, len(dp.rt.shards))
	for i := range local.to {
		local.to[i].of = dp
		local.to[i].to = uint32(i)
	}
}

// sendLocal adds to the local queue of a shard. It returns that queue if it is backed up, and nil otherwise. The
// argument byWorker says whether a worker adds the message; see dispatcher.wake.
func (dp *dispatcher) sendLocal(to uint32, one localMessage, byWorker bool) (behind *localQueue) {
	local := &dp.local
	if one.message != nil {
		local.n.Add(1)
		local.bytes.Add(int64(one.message.bytes))
	}
	queue := &local.to[to]
	queue.mu.Lock()
	queue.pending = append(queue.pending, one)
	if len(queue.pending) > localDelivery {
		behind = queue
	}
	wasQueued := queue.queued
	queue.queued = true
	queue.mu.Unlock()
	if !wasQueued {
		queue.awaitWorker(byWorker)
	}
	return behind
}

// awaitWorker passes the queue to the dispatcher. The argument says whether a worker calls it; see dispatcher.wake.
func (queue *localQueue) awaitWorker(byWorker bool) {
	dp := queue.of
	dp.mu.Lock()
	defer dp.mu.Unlock()
	dp.waiting = append(dp.waiting, queue)
	dp.wake(byWorker)
}

// delayReply delays the reply to a plain call until the queue has caught up. It returns false, and does
// not keep the call, if the queue has already caught up or the destination shard has rejected the
// queue's last dispatch.
func (dp *dispatcher) delayReply(queue *localQueue, c *call) bool {
	dp.mu.Lock()
	defer dp.mu.Unlock()
	queue.mu.Lock()
	defer queue.mu.Unlock()
	if len(queue.pending) <= localDelivery || queue.refused {
		return false
	}
	queue.senders.push(c)
	dp.start(dp.workers < dp.maxProcs) // the waiting caller frees a processor, which a new worker can use
	return true
}

// full reports whether so many messages are in transit that no more may be sent.
func (local *localQueues) full() bool {
	return local.n.Load() >= messaging.MaxOutboxMessages || local.bytes.Load() >= messaging.MaxOutboxBytes
}

func (queue *localQueue) seal(*dispatcher) {
	queue.mu.Lock()
	defer queue.mu.Unlock()
	if queue.arrived == len(queue.sent) {
		queue.pending, queue.sent = queue.sent[:0], queue.pending
		queue.arrived = 0
	}
}

func (queue *localQueue) dispatch(dp *dispatcher) { dp.rt.shards[queue.to].hostWork(queue, queue) }

func (*localQueue) needs() needs { return needsWorker }

func (queue *localQueue) turn(s *shard, _ *grain, c *call) {
	ml := &s.mail
	switch {
	case !ml.acceptDelivery(c):
		return
	case s.rt.mail.local:
		ml.beginDelivery(c)
		queue.arrive(s, c)
	case s.gate.inClosedJoint():
		s.gate.stall(c)
		return
	default:
		ml.beginDelivery(c)
		ml.takeOffers(queue, c)
	}
	ml.endDelivery(c, 0)
}

// batch returns the part of the queue for one turn.
func (queue *localQueue) batch() []localMessage {
	return queue.sent[queue.arrived:min(queue.arrived+localDelivery, len(queue.sent))]
}

// advance removes the next message. It must precede the delivery, because the handler may never return.
func (queue *localQueue) advance() {
	queue.sent[queue.arrived] = localMessage{}
	queue.arrived++
	queue.early = false
}

// arrive delivers up to localDelivery messages, or messaging.DeliveryBytes. It runs in a turn of the receiving shard.
func (queue *localQueue) arrive(s *shard, c *call) {
	for _, one := range queue.batch() {
		if queue.bytes >= messaging.DeliveryBytes {
			return
		}
		queue.advance()
		queue.n++
		queue.bytes += one.message.bytes
		s.mail.deliver(one.message, c)
	}
}

// Completed implements op.Completer. Messages that were not delivered are dispatched again. If the shard has rejected
// the dispatch, its offers are declined instead.
func (queue *localQueue) Completed(_ uint64, err error) {
	dp := queue.of
	if err != nil && !dp.rt.mail.local {
		queue.declineAll()
		err = nil
	}
	senders, more := queue.completed(err)
	if err != nil {
		dp.mu.Lock()
		dp.local.refused = append(dp.local.refused, queue)
		dp.mu.Unlock()
	} else if more {
		queue.awaitWorker(true)
	}
	for senders.n > 0 {
		senders.pop().complete(nil)
	}
}

// completed records the end of a dispatch. It returns the senders that no longer need to wait, and whether
// the queue needs another dispatch.
func (queue *localQueue) completed(err error) (senders callList, more bool) {
	queue.mu.Lock()
	defer queue.mu.Unlock()
	queue.refused = err != nil
	if queue.refused || len(queue.pending) <= localDelivery {
		senders = queue.senders.take()
	}
	if queue.n > 0 {
		queue.of.local.arrived.Add(int64(queue.n))
		queue.of.local.n.Add(-int64(queue.n))
		queue.of.local.bytes.Add(-int64(queue.bytes))
		queue.n, queue.bytes = 0, 0
	}
	queue.queued = queue.refused || len(queue.pending) > 0 || queue.arrived < len(queue.sent)
	return senders, queue.queued
}

// retry dispatches the refused queues again. The caller must hold dp.mu.
func (local *localQueues) retry(dp *dispatcher) {
	for _, refused := range local.refused {
		dp.waiting = append(dp.waiting, refused)
	}
	local.refused = nil
	dp.wake(false)
}
