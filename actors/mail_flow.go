package actors

import (
	"slices"
	"time"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
)

// A grain can send much faster than its receivers run, for example in a loop of messages to itself. What piles up in their
// queues drops out of the processor's cache, and has to be stored. So the receivers go first: once a shard has sent
// flowMessages to other shards of the node, the inboxes whose turns multiply messages wait until the last receiver's queue
// has delivered what it has now.
//
// Unlike backpressure, this only orders work that can all run, so a wait is short even if the receiver is stuck.

const (
	flowMessages    = localDelivery
	longestFlowWait = 25 * time.Millisecond
	// flowPoll is the period at which a wait looks whether its messages have entered their queue.
	flowPoll = time.Millisecond
)

// mailFlow is a shard's state for that rule.
type mailFlow struct {
	sent int         // the number of messages since the last wait
	to   *localQueue // of the last turn; nil if sent is 0
	// waiting has the turns of inboxes that wait. Invariant: unless it is empty, endFlowWait will be called.
	waiting []*call
}

// queueWaiter waits until a local queue has delivered a number of messages in all.
type queueWaiter struct {
	until uint64
	timer *time.Timer // ends the wait
}

// noteFlow follows a turn that has sent several messages. The first that goes to another shard stands for all.
func (ml *mail) noteFlow(sender *inbox, sent []kind.Message) {
	s := ml.shard
	for i := range sent {
		if to := keyspace.Shard(sent[i].Key, uint32(len(s.rt.shards))); to != s.id && sent[i].Due == 0 && !sent[i].Cancel {
			sender.multiplies = true
			ml.flow.sent += len(sent)
			ml.flow.to = &s.rt.mail.dispatcher.local.to[to]
			return
		}
	}
}

// awaitFlow reports whether the turn of an inbox must let the receivers go first. If so, c will run again.
func (ml *mail) awaitFlow(ib *inbox, c *call) bool {
	s, f := ml.shard, &ml.flow
	switch {
	case f.sent < flowMessages || !ib.multiplies:
		return false
	case len(f.waiting) > 0:
	case s.outbox.Unexamined() && ml.mayJoin(): // the end of the quantum passes them
		s.box.yield(c)
		return true
	case !ml.beginFlowWait(longestFlowWait):
		*f = mailFlow{}
		return false
	}
	f.waiting = append(f.waiting, c)
	return true
}

// beginFlowWait reports whether the receiver is behind. If so, endFlowWait follows within the given time.
func (ml *mail) beginFlowWait(limit time.Duration) bool {
	a, queue := ml.shard.activation, ml.flow.to
	if limit <= flowPoll || !ml.shard.outbox.AwaitsJoin(queue.to) {
		return queue.await(a, limit)
	}
	a.postAfter(flowPoll, func() {
		if !ml.beginFlowWait(limit - flowPoll) {
			ml.endFlowWait()
		}
	})
	return true
}

func (ml *mail) endFlowWait() {
	for _, c := range ml.flow.waiting {
		ml.shard.box.ready.push(c)
	}
	ml.flow = mailFlow{}
}

// await reports whether the queue is backed up. If so, it ends the sender's wait once the messages that it has now have left,
// or after the limit.
func (queue *localQueue) await(sender *activation, limit time.Duration) bool {
	queue.mu.Lock()
	defer queue.mu.Unlock()
	if queue.n+queue.carried <= localDelivery || queue.refused {
		return false
	}
	timer := time.AfterFunc(limit, func() { sender.post(sender.mail.endFlowWait) })
	queue.waiters = append(queue.waiters, queueWaiter{queue.added, timer})
	return true
}

// endWaits ends the waits that are over. The caller must hold queue.mu.
func (queue *localQueue) endWaits() {
	left := uint64(queue.n + queue.carried)
	queue.waiters = slices.DeleteFunc(queue.waiters, func(w queueWaiter) bool {
		isOver := queue.refused || left <= queue.added-w.until
		if isOver && w.timer.Stop() {
			w.timer.Reset(0)
		}
		return isOver
	})
}
