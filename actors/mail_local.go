package actors

import (
	"runtime"
	"slices"
	"sync/atomic"

	"github.com/quern-io/quern/actors/internal/messaging"
)

// On a single node whose store is not durable, messages pass between shards in memory, without an
// outbox record or an acknowledgment. If such a node crashes, all its shards lose their data
// together, so no message can be lost or repeated between two of its shards.

// localQueues holds the local queues of a runtime. dispatcher.mu protects the fields that are not
// atomic.
type localQueues struct {
	to      []localQueue  // indexed by destination shard
	refused []*localQueue // retried by the next dispatcher.watch
	n       atomic.Int64
	bytes   atomic.Int64
}

// localQueue holds the messages that are on their way to one shard. It implements dispatchable,
// work and op.Completer.
type localQueue struct {
	of      *dispatcher
	to      uint32
	queued  bool       // the queue is waiting for a worker, or is being dispatched
	pending []*message // messages added since the field sent was last filled
	// sent holds the messages that are being dispatched. The field "arrived" counts how
	// many of those messages have been delivered. The delivered messages are at the start of the
	// slice, and have been set to nil.
	sent     []*message
	arrived  int
	n, bytes int      // number and size of the messages delivered since the last Completed
	senders  callList // calls whose replies are delayed until the queue has caught up
}

// localBatch is the number of messages that a shard accepts at a time, before other calls get their
// turns. If more than localBatch messages are pending for a shard, the reply to a call that sends
// another message is delayed until the queue has caught up.
const localBatch = 64

// sendLocal sends a message to another shard of this runtime. It returns that shard's queue if the
// queue is backed up, and nil otherwise.
func (dp *dispatcher) sendLocal(to uint32, msg *message) (behind *localQueue) {
	dp.local.n.Add(1)
	dp.local.bytes.Add(int64(msg.bytes))
	dp.mu.Lock()
	defer dp.mu.Unlock()
	if dp.local.to == nil {
		dp.local.to = make([]localQueue, len(dp.rt.shards))
	}
	queue := &dp.local.to[to]
	queue.pending = append(queue.pending, msg)
	if !queue.queued {
		queue.of = dp
		queue.to = to
		queue.queued = true
		dp.waiting = append(dp.waiting, queue)
		dp.start(dp.workers == 0)
	}
	if len(queue.pending) > localBatch {
		return queue
	}
	return nil
}

// delayReply delays the reply to a plain call until the queue has caught up. It returns false, and does
// not keep the call, if the queue has already caught up or the destination shard has rejected the
// queue's last dispatch.
func (dp *dispatcher) delayReply(queue *localQueue, c *call) bool {
	dp.mu.Lock()
	defer dp.mu.Unlock()
	if len(queue.pending) <= localBatch || slices.Contains(dp.local.refused, queue) {
		return false
	}
	queue.senders.push(c)
	dp.start(dp.workers < runtime.GOMAXPROCS(0)) // the waiting caller frees a processor, which a new worker can use
	return true
}

// full reports whether so many messages are in transit that no more may be sent.
func (local *localQueues) full() bool {
	return local.n.Load() >= messaging.MaxOutboxMessages || local.bytes.Load() >= messaging.MaxOutboxBytes
}

func (queue *localQueue) seal(*dispatcher) {
	if queue.arrived == len(queue.sent) {
		queue.pending, queue.sent = queue.sent[:0], queue.pending
		queue.arrived = 0
	}
}

func (queue *localQueue) dispatch(dp *dispatcher) { dp.rt.shards[queue.to].hostWork(queue, queue) }

func (*localQueue) needs() needs { return needsWorker }

func (queue *localQueue) turn(s *shard, _ *grain, c *call) {
	if s.mail.acceptDelivery(c) {
		s.mail.beginDelivery(c)
		queue.arrive(s, c)
		s.mail.endDelivery(c, 0)
	}
}

// arrive delivers up to localBatch messages, or messaging.BatchBytes. It runs in a turn of the receiving shard.
func (queue *localQueue) arrive(s *shard, c *call) {
	for range min(localBatch, len(queue.sent)-queue.arrived) {
		if queue.bytes >= messaging.BatchBytes {
			return
		}
		msg := queue.sent[queue.arrived]
		queue.sent[queue.arrived] = nil
		queue.arrived++ // count the message before the delivery, because the handler may never return
		queue.n++
		queue.bytes += msg.bytes
		s.mail.deliver(msg, c)
	}
}

// Completed implements op.Completer. Messages that were not delivered are dispatched again.
func (queue *localQueue) Completed(_ uint64, err error) {
	for senders := queue.completed(err); senders.n > 0; {
		senders.pop().complete(nil)
	}
}

// completed records the end of a dispatch, and returns the senders that no longer need to wait.
func (queue *localQueue) completed(err error) (senders callList) {
	dp := queue.of
	dp.mu.Lock()
	defer dp.mu.Unlock()
	if err != nil || len(queue.pending) <= localBatch {
		senders = queue.senders.take()
	}
	dp.local.n.Add(-int64(queue.n))
	dp.local.bytes.Add(-int64(queue.bytes))
	queue.n, queue.bytes = 0, 0
	if err != nil {
		dp.local.refused = append(dp.local.refused, queue)
		return senders
	}
	queue.queued = len(queue.pending) > 0 || queue.arrived < len(queue.sent)
	if queue.queued {
		dp.waiting = append(dp.waiting, queue)
		dp.start(dp.workers == 0)
	}
	return senders
}

// retry dispatches the refused queues again. The caller must hold dp.mu.
func (local *localQueues) retry(dp *dispatcher) {
	for _, refused := range local.refused {
		dp.waiting = append(dp.waiting, refused)
	}
	local.refused = nil
	dp.start(dp.workers == 0)
}
