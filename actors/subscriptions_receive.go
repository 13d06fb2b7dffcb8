package actors

import (
	"log/slog"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fanout"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// This file unpacks the envelopes that bring entries to the subscribers of a shard, and handles the
// messages that need no handler. If a subscriber is in memory and its handler succeeds at once, the
// entry's message is never stored, and the delivery writes only what the handler has changed.

const (
	// subscriberLoads is the number of loads for which a delivery waits: the one in progress, and the
	// one that has the delivery's subscribers.
	subscriberLoads = 2
	// acksPerMessage limits the number of subscriptions that one turn of a publisher updates.
	acksPerMessage = 256
	// A subscriber asks for no more entries once its inbox has more than backlogWindows windows of
	// them, or more than backlogBytes.
	backlogWindows = 4
	backlogBytes   = 4 << 20
)

type ack = storev1.FeedReceipt

// isEnvelope reports whether the message has to be unpacked when it arrives.
func (msg *message) isEnvelope() bool { return record.IsEnvelope(&msg.MessageRecord) }

// isEntry reports whether the message carries an entry to its subscriber.
func (msg *message) isEntry() bool {
	return msg.GetMethod() == fanout.MethodEntry && msg.GetRefusal() == nil
}

// isForSubscriber reports whether a message of a subscription waits in the subscriber's inbox. Those messages overflow
// together and in order, so that a cancellation finds all earlier entries in memory.
func (msg *message) isForSubscriber() bool {
	switch msg.GetMethod() {
	case fanout.MethodEntry, fanout.MethodCheckpoint, fanout.MethodRefused, fanout.MethodCancel:
		return msg.GetRefusal() == nil
	default:
		return false
	}
}

// hasManyEntries reports whether the messages of subscriptions are a backlog that needs much memory.
func (ib *inbox) hasManyEntries() bool { return ib.fed >= mailLimit || ib.fedBytes >= mailBytes }

// isFullOfEntries is like isFull for the messages of subscriptions.
func (ml *mail) isFullOfEntries(ib *inbox) bool {
	return ml.fullnessOf(ib.fed, ib.fedBytes, ib.hasManyEntries()) >= 1
}

// entriesExhaustMemory reports whether the entries on disk must stay there, even if none in memory can run. They need not
// if a marker waits for its cancellation, which may be among them.
func (ml *mail) entriesExhaustMemory(ib *inbox) bool {
	return ib.hasManyEntries() && ib.markers == 0 && ml.exhaustsMemory(ib)
}

// endsSubscription reports whether the marker of a refused entry is waiting for the message to be
// processed.
func (msg *message) endsSubscription() bool {
	return msg.GetMethod() == fanout.MethodCancel || (msg.GetMethod() == fanout.MethodEntry && msg.GetRefusal() != nil)
}

// awaitSubscribers reports whether a delivery has to wait for subscribers that are not in memory.
// If so, it queues the call. Waiting only saves storing the entries in the subscribers' inboxes, so
// the call continues even if a load fails.
func (sb *subscriptions) awaitSubscribers(c *call, t *deliveryTurn) bool {
	s := sb.shard
	if ended, requested := s.residents.loads(); ended < min(requested, t.lastLoad) { // the subscribers take several loads
		sb.awaitLoad(c)
		return true
	}
	if t.loads == subscriberLoads {
		return false
	}
	waits := false
	for _, d := range t.deliveries {
		for _, msg := range d.messages {
			if msg.isEnvelope() && sb.loadSubscribers(msg) {
				waits = true
			}
		}
	}
	if waits {
		t.loads++
		_, t.lastLoad = s.residents.loads()
		sb.awaitLoad(c)
	}
	return waits
}

// loadSubscribers requests the subscribers of an envelope that are not in memory, and reports
// whether there are any.
func (sb *subscriptions) loadSubscribers(envelope *message) (loading bool) {
	s := sb.shard
	index := s.rt.catalog.Index(envelope.GetKind())
	e, err := fanout.Open(&envelope.MessageRecord)
	if err != nil || index < 0 || !s.rt.kinds[index].userCode {
		return false
	}
	for _, key := range e.Keys() {
		if sb.owns(key) && s.residents.needsLoad(s.residents.findOrLoad(index, key, true), false, true) {
			loading = true
		}
	}
	return loading
}

func (sb *subscriptions) owns(key string) bool {
	return keyspace.Shard(key, uint32(len(sb.shard.rt.shards))) == sb.shard.id
}

// awaitLoad queues the call of a delivery until the shard's next load has ended.
func (sb *subscriptions) awaitLoad(c *call) { sb.loading.add(&sb.shard.waiting, c) }

// loaded resumes the deliveries that have waited for a load.
func (sb *subscriptions) loaded() { sb.loading.resume() }

// unpack adds the messages in an envelope to the inboxes of their subscribers. If a call is given,
// that call also runs the handlers that can run now.
func (sb *subscriptions) unpack(envelope *message, by *call) {
	s := sb.shard
	e, err := fanout.Open(&envelope.MessageRecord)
	if err != nil {
		s.rt.log.Error("malformed message dropped", slog.String("from", envelope.GetFromKind()+"/"+envelope.GetFromKey()), slog.Any("err", err), host.Damaged)
		return
	}
	// All messages are added before any handler runs, because a handler may never return.
	index := s.rt.catalog.Index(envelope.GetKind())
	served := index >= 0 && s.rt.kinds[index].userCode
	grains := make([]*grain, len(e.Keys()))
	for i, key := range e.Keys() {
		owned := sb.owns(key)
		if served && owned {
			grains[i] = s.residents.findOrLoad(index, key, true)
		}
		for n := range e.Len(i) {
			msg := s.rt.pools.messages.get()
			e.Unpack(&msg.MessageRecord, i, n)
			msg.bytes = msg.measure()
			msg.chain = envelope.chain
			msg.NextAtMs = max(s.now(), 1)
			switch {
			case grains[i] != nil:
				ib := grains[i].ownInbox()
				inMemory := s.mail.keepArrival(grains[i], ib, msg)
				if n == 0 && msg.isEntry() && (!inMemory || sb.isBehind(ib, msg)) {
					sb.addAck(msg).Seq = fanout.Pause
				}
			case owned:
				s.mail.deliver(msg, nil)
			default: // the envelope was imported
				s.mail.route(msg, nil)
			}
		}
	}
	for i, g := range grains {
		if g != nil && e.Len(i) > 0 {
			sb.run(index, g, e.Len(i), by)
		}
	}
}

// isBehind reports whether the subscription of an entry that has just arrived must pause. That is so if it has earlier
// entries here, and those of all subscriptions are too many, or the node lacks memory.
func (sb *subscriptions) isBehind(ib *inbox, msg *message) bool {
	rt := sb.shard.rt
	return msg.queue.first() != msg && (ib.fed > backlogWindows*rt.cfg.Mail.Window || ib.fedBytes > backlogBytes || rt.lacksMemory())
}

// run processes the n messages that a subscriber has just received, or schedules a turn for them.
func (sb *subscriptions) run(index int, g *grain, n int, by *call) {
	s, ib := sb.shard, g.inbox()
	if by == nil || ib.size() > n || ib.called {
		s.mail.scheduleTurn(index, g)
		return
	}
	by.kindIndex, by.key = index, g.key
	for range n {
		if !s.mail.canHandle(g, ib) {
			s.mail.scheduleTurn(index, g)
			return
		}
		msg := ib.next(s.now())
		if msg == nil || !msg.ofFeed() || !s.mail.handle(g, ib, msg, by) {
			return
		}
	}
}

// intercept reports whether the runtime has dealt with a message of a subscription, so that no
// handler must run.
func (sb *subscriptions) intercept(g *grain, ib *inbox, msg *message) bool {
	ml := &sb.shard.mail
	switch {
	case msg.publishes():
		return sb.delayPublisher(g, msg)
	case msg.GetMethod() == fanout.MethodCheckpoint:
		ml.remove(g, ib, msg)
		sb.confirm(msg)
	case msg.GetMethod() == fanout.MethodCancel:
		ml.remove(g, ib, msg)
		sb.cancel(g, ib, msg)
	case msg.isEnvelope(): // an earlier release has accepted the envelope
		ml.remove(g, ib, msg)
		sb.unpack(msg, nil)
	default:
		return false
	}
	return true
}

// header returns the request of a message to a subscriber. The result is empty if the request is
// malformed.
func (msg *message) header() *storev1.FeedMessage { return record.FeedHeader(&msg.MessageRecord) }

// confirm makes the next commit send an acknowledgment for a message that has left its inbox, if the
// message is a checkpoint.
func (sb *subscriptions) confirm(msg *message) {
	if msg.GetMethod() == fanout.MethodCheckpoint {
		sb.addAck(msg)
	}
}

// addAck makes the next commit send an acknowledgment for a message, and returns the acknowledgment.
func (sb *subscriptions) addAck(msg *message) *ack {
	if sb.acks == nil {
		sb.acks = make(map[keyID][]*ack)
	}
	h, publisher := msg.header(), keyID{msg.GetFromKind(), msg.GetFromKey()}
	r := &ack{Feed: h.GetFeed(), Kind: msg.GetKind(), Key: msg.GetKey(), Method: h.GetMethod(), Seq: h.GetSeq()}
	sb.acks[publisher] = append(sb.acks[publisher], r)
	sb.shard.gate.requireAll() // the acknowledgment must be committed together with the removal of its checkpoint
	return r
}

// sendAcks sends the collected acknowledgments to their publishers. It must be called before a commit
// is encoded.
func (sb *subscriptions) sendAcks() {
	if sb.acks == nil {
		return
	}
	s := sb.shard
	for publisher, all := range sb.acks {
		for some := range slices.Chunk(all, acksPerMessage) {
			request, err := proto.Marshal(&storev1.FeedReceipts{Receipts: some})
			if err != nil {
				s.rt.log.Error("cannot encode the receipts of subscribers", slog.Any("shard", s.id), slog.Any("err", err))
				continue
			}
			s.mail.route(sb.newMessage(keyID{some[0].GetKind(), some[0].GetKey()}, publisher, fanout.MethodReceipts, request), nil)
		}
	}
	sb.acks = nil
}

// mayRefuse reports whether the refusal of an entry ends its subscription. That loses the later entries, so either the
// publisher must have a handler for it, or the subscriber must not exist. Otherwise the entry is stuck.
func (sb *subscriptions) mayRefuse(g *grain, msg *message) bool {
	if state, ok := g.state.(kind.Deletable); ok && state.Absent() {
		return true
	}
	rt := sb.shard.rt
	index := rt.catalog.KnownIndex(msg.GetFromKind())
	if index < 0 {
		return false
	}
	publisher, ok := rt.kinds[index].kind.(kind.Publisher)
	return ok && publisher.HandlesRefusal(rt.catalog.Names(msg.GetKind()), msg.header().GetMethod())
}

func unhandledRefusal(why *failure.Error) error {
	return failure.New(failure.HandlerFailed, "the entry was refused with %s; to end the subscription instead, give the publisher an OnRefusal handler",
		strings.TrimPrefix(why.Error(), "quern: "))
}

// refused returns a refused entry to its publisher, and turns the entry's message into a marker.
func (sb *subscriptions) refused(g *grain, msg *message, why *failure.Error) {
	s := sb.shard
	s.gate.requireAll() // the marker must be committed together with the refusal
	s.mail.sendBack(s.mail.forward(msg), why)
	h := msg.header()
	h.Request = nil
	msg.Method = fanout.MethodRefused
	g.inbox().markers++
	msg.Request = fanout.Encode(h)
	msg.Failures = 0
	s.mail.markChanged(g, msg)
}

// cancel removes the messages of a subscription that a refusal has ended.
func (sb *subscriptions) cancel(g *grain, ib *inbox, by *message) {
	h := by.header()
	name := fanout.Name(h)
	for _, msg := range slices.Backward(slices.Collect(ib.queues.sentBy(by.GetFromKey()))) {
		if msg.ofFeed() && msg.GetName() == name && msg.GetRefusal() == nil && msg.GetFromKey() == by.GetFromKey() && msg.GetFromKind() == by.GetFromKind() &&
			msg.header().GetSeq() <= h.GetSeq() {
			sb.shard.mail.remove(g, ib, msg)
		}
	}
}
