package actors

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fanout"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// Messages between grains. A message becomes durable together with the turn that sends it. The
// message then waits in the inbox of its receiver, which processes the message in a separate turn.
// That turn's changes, the messages that the turn sends and the removal of the processed message go
// into one commit, so each message is applied once.
//
// Messages to other shards go through the outbox; see mail_outbox.go and mail_ahead.go. A message
// that is due later waits in the inbox of its sender, and so does a message that was refused and came back.

const (
	// inboxMessages and inboxBytes limit the size of an inbox, which grows if its grain is slow to
	// process the messages from other grains.
	inboxMessages = 100_000
	inboxBytes    = 64 << 20
	// A failed message is retried after a delay that grows from MailLimits.FirstRetry to lastRetry.
	lastRetry       = int64(5 * time.Minute / time.Millisecond)
	orderedFailures = record.OrderedFailures
)

// mail is the part that sends messages and delivers them to grains. Waiting messages are kept in
// the inbox of each grain, and are committed and rolled back with that grain.
type mail struct {
	part
	pace mailPace
	// handling is the message whose handler is running in the shard's turn, or nil.
	handling *message
	// loose holds the messages for inboxes that are not in memory. The next commit stores those
	// messages.
	loose []looseMessage
	// overdue holds the timers of inboxes that the next commit writes again; see package messaging.
	overdue map[kind.Address]int64
	// unloaded is dirty or committing while a grain that could not be loaded has messages that are not
	// durable yet. No load may start until they are, because the load would miss them.
	unloaded grainFlags
	// outboxWaiters contains the calls that need the stored outbox.
	// Invariant: empty once that is loaded.
	outboxWaiters waitQueue
	skippedTimer  bool // an inbox's turn was skipped because the outbox was not loaded
	orphans       int  // the loaded messages of the outbox that are not linked to their senders' inboxes
	// moves is nil until moveInbox is called, and after a rollback.
	moves *aliasMoves
	// idle lists the idle inboxes that may be dropped from memory, oldest first. idleNext is
	// when the first of those inboxes is checked, by the shard's clock, or 0 if the list is empty.
	// The sweeper reads idleNext.
	idle     []idleInbox
	idleNext atomic.Int64
	// manyReminders is set once the cluster has allowed featureManyReminders.
	manyReminders bool
}

func (ml *mail) audit(a *audit) {
	a.waiting += ml.outboxWaiters.len()
	a.require("mail.outboxWaiters", ml.outboxWaiters.len() == 0 || !ml.shard.outbox.Loaded())
}

// sharedMail holds what the mail of all shards shares.
type sharedMail struct {
	local        bool // messages go between shards in memory
	fanout       *kind.Fanout
	delay        *metrics.PrometheusHistogram // nil without metrics
	startsPaused atomic.Bool                  // Config.Paused, until the grains are resumed
	aheadFrom    atomic.Int64                 // the time since clockOrigin until which no message runs ahead, or 0
	notices      notices
	backlogs     messaging.Backlogs
	dispatcher   dispatcher
}

// changed reports whether messages need a commit even if no grain is dirty.
func (ml *mail) changed() bool {
	return len(ml.loose) > 0 || len(ml.overdue) > 0 || ml.shard.outbox.Changed()
}

// committed lets loads start again, if they have waited for the commit; see mail.unloaded.
func (ml *mail) committed() {
	ml.unloaded &^= committing
}

// rollback discards the changes that do not belong to a resident grain.
func (ml *mail) rollback() {
	ml.loose = nil
	ml.overdue = nil
	ml.unloaded = 0
	ml.moves = nil
}

// reset passes the calls that wait for the outbox to the next activation.
func (ml *mail) reset() {
	ml.shard.rt.mail.backlogs.RemoveShard(ml.shard.id)
	ml.shard.ownership.deferAll(&ml.outboxWaiters)
}

// busy reports whether a runaway chain of messages (see mail_pace.go) is pausing. Such a chain
// continues by itself.
func (ml *mail) busy() bool { return ml.pace.resting > 0 }

// awaitInbox queues a call to run again once its grain's inbox has been loaded, or else the outbox.
func (ml *mail) awaitInbox(g *grain, c *call) {
	s := ml.shard
	c.rewind(s.rt)
	if ib := g.inbox(); ib != nil && ib.read && ml.awaitOutbox(c) {
		return
	}
	s.residents.needsLoad(g, false, true)
	g.extras().loadWaiters.add(&s.waiting, c)
	s.needsFlush = true
}

// inheritedInfo returns the user, the metadata and the trace context for the messages of a turn.
// If the copies in all those messages would exceed mailBytes, the messages get only the user. The turn
// must not fail instead, because a client's metadata could then make a message fail forever.
func inheritedInfo(t *Turn) *callinfo.Info {
	info := t.Info.Inherited()
	if info.Size()*len(t.Sent) <= mailBytes {
		return info
	}
	return (&callinfo.Info{User: info.User}).OrNil()
}

// send routes or cancels the messages that a turn of g has sent. If one of those messages
// joined a local queue that is backed up, send returns that queue.
func (ml *mail) send(g *grain, t *Turn) (behind *localQueue) {
	s := ml.shard
	ib, inherited := g.extra.inbox, inheritedInfo(t)
	revealsState := false
	for i := range t.Sent {
		sent := &t.Sent[i]
		info := inherited
		if sent.Info != nil {
			info, _ = callinfo.DecodeExtended(sent.Info) // the kind has validated it
		}
		if sent.Schedule != "" && ml.continueSchedule(g, ib, sent, info) {
			continue
		}
		if sent.Cancel || sent.Name != "" {
			ml.cancelSent(g, ib, sent)
		}
		if sent.Cancel {
			if sent.Name == "" { // only a deletion cancels all messages
				s.locals.delete(g)
			}
			if sent.Purge {
				ml.purge(g, ib, sent.Ran.Number)
				s.dedup.purge(g)
			}
			continue
		}
		msg := s.rt.pools.messages.get()
		msg.value = sent.Value
		if !fanout.IsMethod(sent.Method) && sent.Method != kind.MethodExpire { // these serve the entries of many turns
			msg.info = info
			revealsState = true
		}
		msg.Kind = sent.Kind
		msg.Key = sent.Key
		msg.Method = sent.Method
		msg.Request, msg.Name = sent.Request, sent.Name
		msg.FromKind, msg.FromKey = g.kind.kind.Name(), g.key
		msg.OriginShard, msg.OriginNumber = s.id, s.numbers.next()
		msg.SentAtMs, msg.DueAtMs = s.now(), sent.Due
		if sent.Due != 0 && sent.Ran.At != 0 { // reminders that became due during a hold keep their order
			msg.SentAtMs = sent.Ran.At
		}
		msg.bytes = msg.measure() + sent.Size
		if sent.Due <= s.now() {
			msg.chain = ml.pace.chain
			msg.marked = s.crashes.MarksSent(sent, msg.chain) || ml.mayCrashUnstored(msg)
		}
		switch {
		case sent.Due == 0:
			behind = cmp.Or(ml.route(msg, ib), behind)
			continue
		case sent.Timeout != 0:
			ml.startTask(g, ib, msg, sent)
			continue
		case sent.Schedule != "":
			msg.Method, msg.Repeat = kind.TickPrefix+sent.Method, &storev1.RepeatRecord{Schedule: sent.Schedule}
		}
		// Even a reminder that is already due first waits in its sender's inbox, so that the sender
		// can cancel the reminder.
		msg.NextAtMs = sent.Due
		ml.keep(g, ib, msg)
		if sent.Due <= s.now() {
			ml.scheduleTurn(s.rt.catalog.StoredIndex(g.kind.kind.Name()), g)
		}
	}
	ml.paceLoop(g, ib, t.Sent)
	s.gate.markMailOnly(g) // so that the reply waits until the messages are durable
	if revealsState {
		s.gate.markDirty(g) // even an unchanged state may differ from its record, as after an upgrade
	}
	return behind
}

// cancelSent removes the waiting messages that a newly sent message cancels or replaces.
func (ml *mail) cancelSent(g *grain, ib *inbox, by *kind.Message) {
	var one [1]*message
	for _, msg := range slices.Backward(ib.appendCancelled(one[:0], g, by)) {
		ml.remove(g, ib, msg)
		if msg.reminder && msg.GetTask() == nil { // an attempt may still refer to a task
			ml.shard.rt.pools.messages.put(msg)
		}
	}
}

// route sends a message toward its receiver's inbox. While the message is in the outbox, the
// message counts against its sender's limit. The second argument is the sender's inbox, and may be
// nil. If the message joined a local queue that is backed up, route returns that queue.
func (ml *mail) route(msg *message, sender *inbox) (behind *localQueue) {
	s := ml.shard
	_, key := msg.recipient()
	to := keyspace.Shard(key, uint32(len(s.rt.shards)))
	if msg.ofFeed() {
		sender = nil
	}
	switch {
	case to == s.id && !msg.ofFeed(): // a feed's messages pass through the outbox even within a shard, because it paces their publisher
		ml.deliver(msg, nil)
	case s.rt.mail.local:
		s.counts.deliveries.Add(1)
		return s.rt.mail.dispatcher.sendLocal(to, msg)
	default:
		ml.addToOutbox(to, msg, sender)
	}
	return nil
}

// mayCrashUnstored reports whether a message may be the cause of the shard's repeated losses, although it is new. Within
// a shard, a message runs before it is stored, so each retry of the call that sends it would make another one.
func (ml *mail) mayCrashUnstored(msg *message) bool {
	s := ml.shard
	if msg.chain > 0 || !s.crashes.LostAgain() {
		return false
	}
	_, key := msg.recipient()
	return keyspace.Shard(key, uint32(len(s.rt.shards))) == s.id
}

// deliver adds a message to the inbox of a grain on this shard. The second argument is the call
// that brought the message, or nil. If possible, that call also runs the message's handler.
// Otherwise, deliver schedules a separate call to run the handler.
func (ml *mail) deliver(msg *message, by *call) {
	s := ml.shard
	s.gate.requireAll() // the changes of the sender and of the receiver must be committed together
	s.needsFlush = true
	if msg.isEnvelope() {
		s.subscriptions.unpack(msg, by)
		return
	}
	name, key := msg.recipient()
	index, holder := s.rt.inboxHolder(name, key)
	msg.NextAtMs = max(s.now(), 1)
	g := s.residents.find(index, holder)
	ib := g.ownInbox()
	if g.unserved() {
		ml.keep(g, ib, msg)
		ml.markUnserved(g, msg)
		return
	}
	if msg.GetRefusal() == nil && ib.read && !msg.ofFeed() && (ml.fullness(ib) >= 1 || ib.backedUpByFailure(g, msg, s.rt.cfg.Mail.Backlog)) {
		ml.sendBack(msg, failure.New(failure.Overloaded, "%d messages are waiting at %s/%s, which is not processing them", len(ib.messages), name, key))
		return
	}
	ml.keep(g, ib, msg)
	if by == nil || ib.size() > 1 || ib.called || !ml.canTake(g, ib) || (s.checksActive() && !s.admission.admitFastPath(g, index, false)) {
		ml.scheduleTurn(index, g)
		return
	}
	by.kindIndex, by.key = index, g.key
	ml.take(g, ib, msg, by)
}

// canTake reports whether the turn that has delivered a message may also run its handler.
func (ml *mail) canTake(g *grain, ib *inbox) bool {
	s := ml.shard
	return ib.read && g.flags&(loading|busy|held|purgePending) == 0 && !s.gate.full() && !ml.suspended() && !s.ownership.stopping()
}

// keep adds a message to an inbox.
func (ml *mail) keep(g *grain, ib *inbox, msg *message) {
	s := ml.shard
	msg.number = s.numbers.next()
	msg.stored = false
	msg.change = 0
	before := ib.weight()
	if len(ib.messages) == 0 {
		ib.movedAt = s.now()
	}
	ib.add(g, msg, min(msg.GetSentAtMs(), s.now()))
	ib.noteFailure(g, msg) // an import can bring a failed message
	s.residents.charge(ib.weight() - before)
	ml.noteBacklog(g, ib)
	ml.addToCommit(g, ib, msg)
}

// remove removes a message from an inbox.
func (ml *mail) remove(g *grain, ib *inbox, msg *message) {
	s := ml.shard
	before := ib.weight()
	if !msg.inSchedule() {
		ib.movedAt = s.now()
	}
	ib.remove(g, msg)
	s.residents.charge(ib.weight() - before)
	ml.noteBacklog(g, ib)
	msg.gone = true
	if msg.queued() {
		s.tasks.cancel(g, msg)
	}
	if !msg.stored { // the store has no record to delete
		ib.forgetChange(msg)
		s.gate.charge(-msg.bytes - len(msg.GetName()))
		return
	}
	ml.addToCommit(g, ib, msg)
}

// markChanged must be called after a message in g's inbox has changed. The next commit then writes
// the message.
func (ml *mail) markChanged(g *grain, msg *message) {
	if msg.gone {
		return
	}
	ib := g.extra.inbox
	before := ib.weight()
	ib.update(msg)
	ib.noteFailure(g, msg)
	ml.shard.residents.charge(ib.weight() - before)
	ml.addToCommit(g, ib, msg)
}

// addToCommit makes the next commit write or delete a message.
func (ml *mail) addToCommit(g *grain, ib *inbox, msg *message) {
	s := ml.shard
	s.needsFlush = true // so that the commit of the inbox's timer is not postponed
	if msg.change == 0 {
		ib.changed = append(ib.changed, msg)
		msg.change = len(ib.changed)
		s.gate.charge(msg.bytes + len(msg.GetName()) + len(msg.GetFailure()))
	}
	s.gate.markMailOnly(g)
}

// scheduleTurn queues a call that processes the grain's next message, unless such a call is
// already queued or messages are suspended.
func (ml *mail) scheduleTurn(index int, g *grain) {
	if ib := g.extra.inbox; !ib.called && !ml.suspended() {
		ib.called = true
		ib.caller = ml.shard.queue(index, g.key, inboxTurn{}, nil)
	}
}

// MailLimits holds the limits for messages between grains. A simulation lowers the limits, so that
// full deliveries, backlogs and late retries become common. A zero field selects the default.
type MailLimits struct {
	// Parcel is the maximum number of messages in a delivery to another shard. The default
	// is 1,000.
	Parcel int
	// Backlog is the number of messages that may wait for a failing handler. Further messages of the
	// failing senders are returned to them. The default is 1,000.
	Backlog int
	// FirstRetry is the delay after the first failure of a message's handler. The delay doubles
	// with each further failure, up to five minutes, and jitter shortens the delay by up to half.
	// The default is one second.
	FirstRetry time.Duration
	// Chain is the length at which a chain of messages is reported as a runaway. In a chain, each
	// message is sent without a delay by the handler of the previous message. The default is
	// 10,000.
	Chain int
	// Window is the number of a feed's entries that may be on their way to one subscriber. The default
	// is 256.
	Window int
	// Lag is the number of entries by which a subscriber may fall behind before its subscription ends.
	// The default is 1,000,000.
	Lag int
	// Entries is the number of messages of subscriptions that may wait in one inbox. Beyond that
	// number, an entry whose handler keeps failing ends its subscription. The default is 100,000.
	Entries int
}

func (l MailLimits) withDefaults() MailLimits {
	return MailLimits{
		cmp.Or(l.Parcel, 1000), cmp.Or(l.Backlog, 1000), cmp.Or(l.FirstRetry, time.Second), cmp.Or(l.Chain, 10_000),
		cmp.Or(l.Window, defaultWindow), cmp.Or(l.Lag, defaultLag), cmp.Or(l.Entries, defaultEntries),
	}
}
