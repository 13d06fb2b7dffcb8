package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/messaging"
)

// A message to another shard of the same node can run ahead of its sender's commit. At the end of a quantum, the sending
// shard enters the receiving one, puts the next commits of both into a joint, and moves the message from its outbox to
// the receiver's inbox. From then on it is like a message within one shard: the receiving grain is dirty, so its
// replies, slow handlers, tasks and outgoing deliveries wait for the joint, and a rollback of either shard undoes both.
//
// Joined shards share delays and failures, so a message runs ahead only if its handler can start at once and is
// likely to be quick. Otherwise it stays in the outbox. Package commit limits the length of a chain in one joint.

// aheadBackoff is how long no message runs ahead after a handler has blocked a shard for maxJointDelay.
const aheadBackoff = 10 * time.Minute

// suspendRunAhead keeps a handler that blocks its shard again and again from breaking a joint each time.
func (r *Runtime) suspendRunAhead(now time.Time) {
	r.mail.aheadFrom.Store(moment(now.Add(aheadBackoff)))
}

func (r *Runtime) runsAhead() bool {
	from := r.mail.aheadFrom.Load()
	return r.joins && (from == 0 || from <= int64(time.Since(clockOrigin)))
}

// runAhead delivers those new messages of the outbox that may run ahead. It must be called between turns. It waits
// for no shard, and leaves the handlers to workers.
func (ml *mail) runAhead() {
	s := ml.shard
	queues := s.outbox.Offer()
	if len(queues) == 0 || !s.rt.runsAhead() || !ml.mayJoin() {
		return
	}
	for _, queue := range queues {
		if to := s.rt.shards[queue.To()]; len(queue.Unstored()) > 0 && to.ownership.isReady() {
			s.box.visitNext(to.box, func() { to.mail.receiveAhead(s, queue) })
		}
	}
}

// mayJoin reports whether messages may run ahead from or to the shard. They may not if a broken joint would discard
// the work of a slow handler or a task, whose outside effects would then be repeated.
func (ml *mail) mayJoin() bool {
	s := ml.shard
	return s.transactions.mayJoin() && s.outbox.MayRunAhead() && s.gate.mayHop() && !s.waits.anySlow() && !s.tasks.anyUnstored()
}

// receiveAhead takes all unstored messages of another shard's queue, or none. The caller is the runner of both shards.
func (ml *mail) receiveAhead(from *shard, queue *messaging.OutboxQueue[*message]) {
	s := ml.shard
	s.clock.begin()
	if !ml.acceptsAhead(from, queue) || !from.gate.joinHop(&s.gate) {
		return
	}
	for _, e := range queue.Unstored() {
		from.gate.charge(-e.Bytes)
		from.counts.ahead.Add(1)
		ml.deliver(ml.forward(e.Message), nil)
	}
	queue.Withdraw()
	from.counts.deliveries.Add(1)
	if s.box.empty() { // the inboxes have returned all messages, so no quantum follows
		s.endQuantum()
	}
	s.checkInvariants()
}

func (ml *mail) acceptsAhead(from *shard, queue *messaging.OutboxQueue[*message]) bool {
	s := ml.shard
	if !ml.mayJoin() || !s.admission.admitsUnstored() || s.residents.overfull() || queue.Overtakes(s.outbox.From(from.id).Highest()) {
		return false
	}
	for _, e := range queue.Unstored() {
		if !ml.readyFor(e.Message) {
			return false
		}
	}
	return !s.rt.jointIsFormat || s.rt.cfg.UseFeature(featureJoints) == nil
}

// readyFor reports whether the handler of a message could start now, and is likely to end soon.
func (ml *mail) readyFor(msg *message) bool {
	s := ml.shard
	// The outbox paces the publishers of feeds. A crash in a marked message must not count against its sender.
	if msg.ofFeed() || msg.marked {
		return false
	}
	index, key := s.rt.inboxHolder(msg.recipient())
	g := s.residents.lookup(index, key)
	if g == nil || g.unserved() || !s.rt.overload.QuickMessages(index) {
		return false
	}
	ib := g.inbox()
	return ib != nil && len(ib.messages) == 0 && ml.canTake(g, ib)
}
