package actors

// This file puts the shards that exchange messages into a joint, and takes them out of it; see mail.go. A shard enters
// once for each commit, in one of three ways:
//
//   - A sender opens a joint at the end of the quantum in which its first message has entered the outbox.
//   - An idle receiver joins on the sender's goroutine.
//   - A busy receiver gets an invitation, and the message stays in the outbox until the answer. A shard that is stuck
//     therefore delays no commit by merely being sent a message.
//
// From then on, route passes the shard's messages directly to the queues of all shards that have entered.

// membership is a shard's place among the shards that exchange messages until their next commits.
type membership struct {
	// Invariant: if entered is set, the next commit is in a joint. Otherwise the whole struct is zero.
	entered bool
	// passes is set while the shard may pass messages, and receives while its queue admits them.
	passes, receives bool
	// holds is set while the shard's waiting turns keep the joint open.
	// Invariant: endQuantum then follows the next quantum.
	holds bool
	// lastReceiver is the shard to which the last message was passed, or nil.
	lastReceiver *shard
}

func (ml *mail) auditJoint(a *audit) {
	s, m := ml.shard, &ml.joint
	a.require("membership.entered", (m.entered && s.gate.joined()) || *m == membership{})
	a.require("membership.holds", !m.holds || s.needsFlush || !s.ownership.is(serving))
	ml.queue().audit(a, m)
}

// OpenJoint implements messaging.OutboxShard.
func (h outboxHost) OpenJoint() bool {
	ml := &h.mail
	ml.holdJoint(true) // until reviewJoint
	if !h.gate.openJoint() {
		ml.holdJoint(ml.joint.entered)
		return false
	}
	ml.enterJoint()
	return true
}

// Pass implements messaging.OutboxShard.
func (h outboxHost) Pass(to uint32, msg *message, bytes int) bool {
	passed := h.passOrRecruit(to, msg)
	if passed {
		h.gate.charge(-bytes)
		h.owner.counts.ahead.Add(1)
	}
	return passed
}

// PassCopy implements messaging.OutboxShard.
func (h outboxHost) PassCopy(to uint32, e *outgoing) bool {
	msg := h.mail.forward(e.Message)
	msg.number, msg.copiedBy = e.Number, h.owner
	passed := h.passOrRecruit(to, msg)
	if !passed {
		h.owner.rt.pools.messages.put(msg)
	}
	return passed
}

func (h outboxHost) passOrRecruit(to uint32, msg *message) bool {
	passed, _ := h.mail.pass(to, msg)
	if !passed && h.recruit(h.owner.rt.shards[to]) {
		passed, _ = h.mail.pass(to, msg)
	}
	return passed
}

// recruit makes another shard join this one if it is idle, and reports whether it has.
func (h outboxHost) recruit(receiver *shard) (joined bool) {
	receiver.box.visit(func() {
		receiver.clock.begin()
		joined = receiver.mail.join(h.activation)
		receiver.checkInvariants()
	})
	return joined
}

// Invite implements messaging.OutboxShard.
func (h outboxHost) Invite(to uint32, round uint64) {
	s := h.owner
	s.rt.mail.dispatcher.add(&invitation{from: h.activation, to: to, round: round}, s.box.onDispatcher())
}

// An invitation asks a shard to join the next commit of another. It implements dispatchable, work and op.Completer.
type invitation struct {
	from   *activation
	to     uint32
	round  uint64
	joined bool // the answer
}

func (*invitation) seal(*dispatcher) {}

func (in *invitation) dispatch(dp *dispatcher) { dp.rt.shards[in.to].hostWork(in, in) }

func (*invitation) needs() needs { return needsWorker }

func (in *invitation) turn(s *shard, _ *grain, c *call) {
	switch {
	case !s.mail.acceptDelivery(c):
	case s.gate.inClosedJoint():
		s.gate.stall(c)
	default:
		in.joined = s.mail.join(in.from)
		c.complete(nil)
	}
}

// Completed implements op.Completer. A shard that has rejected the invitation has not joined.
func (in *invitation) Completed(uint64, error) {
	in.from.post(func() { in.from.outbox.Answered(in.to, in.round, in.joined) })
}

// join adds the next commit to the joint of a shard that has a message for this one. It reports whether it could.
func (ml *mail) join(sender *activation) bool {
	s := ml.shard
	hasRoom := !s.residents.overfull() && !s.residents.backedUp()
	if !ml.mayJoin() || !ml.mayReceive() || !hasRoom || !s.gate.joinSender(&sender.gate) {
		return false
	}
	ml.enterJoint()
	return true
}

// enterJoint lets the shard exchange messages with the other members of the joint that its gate has entered.
func (ml *mail) enterJoint() {
	m := &ml.joint
	m.entered, m.passes = true, true
	if !m.receives && ml.mayReceive() {
		m.receives = true
		ml.queue().admitFor(&ml.shard.gate)
	}
}

// reviewJoint ends the exchange of messages if the turns of a quantum have made it harmful. It also keeps the joint open
// for as long as turns or messages are waiting in the shard.
func (ml *mail) reviewJoint() {
	s, m := ml.shard, &ml.joint
	if !m.entered {
		return
	}
	m.passes = m.passes && ml.mayJoin()
	if m.receives && (!m.passes || !ml.mayReceive()) {
		m.receives = false
		ml.queue().admitFor(nil)
	}
	if s.tasks.anyUnstored() {
		s.gate.await()
	}
	s.gate.reportProgress()
	carried, _ := s.outbox.Carried()
	ml.holdJoint(s.box.ready.n+s.box.yielded.n+carried > 0 || s.residents.awaitsLoad() || ml.busy() || s.outbox.Invites())
}

// needsReview reports whether reviewJoint must follow the next quantum.
func (ml *mail) needsReview() bool {
	return ml.joint.holds || (ml.joint.passes && ml.shard.tasks.anyUnstored())
}

// holdJoint sets membership.holds.
func (ml *mail) holdJoint(holds bool) {
	if holds == ml.joint.holds {
		return
	}
	ml.joint.holds = holds
	if holds {
		ml.shard.gate.holdJoint()
	} else {
		ml.releaseJoint()
	}
}

// releaseJoint ends a hold of the shard or of its queue.
func (ml *mail) releaseJoint() {
	var likely *gate
	if last := ml.joint.lastReceiver; last != nil {
		likely = &last.published.Load().gate
	}
	ml.shard.gate.releaseJoint(likely)
}

// leaveJoint ends the exchange of messages, and returns those that are left in the shard's queue. The caller may discard
// them only if it has broken the joint, which rolls their senders back.
func (ml *mail) leaveJoint() []*message {
	if !ml.joint.entered {
		return nil
	}
	left, held := ml.queue().close()
	if held {
		ml.releaseJoint()
	}
	ml.holdJoint(false)
	ml.joint = membership{}
	return left
}
