package actors

import (
	"slices"

	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/actors/internal/taskpool"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A backlog at one grain slows the senders to that grain, and no other grain; see mail_waits.go. The node has a table of
// its backlogs, and other nodes learn of them from their next delivery. The turns of messages wait at a smaller backlog than
// the one at which calls fail, so that a loop or a pipeline leaves room for calls.

const (
	// inboxMessages and inboxBytes limit the size of an inbox, which grows if its grain is slow to
	// process the messages from other grains.
	inboxMessages = 100_000
	inboxBytes    = 64 << 20
	// slowingFullness is the fullness from which nobody may send to an inbox. The rest takes the messages in transit.
	slowingFullness = 0.75
	// largeFullness is the fullness from which the turns of messages wait for an inbox, as long as it makes progress.
	largeFullness = 0.25
)

// fullness returns the part of an inbox that its backlog fills in memory, as far as that slows its senders. Held queues slow
// only their own senders, so they are no reason to slow the others for a lack of memory.
func (ml *mail) fullness(ib *inbox) float64 {
	n, bytes := ib.backlog()
	return ml.fullnessOf(n, bytes, n-ib.held.volume.n >= mailLimit)
}

// isFull reports whether an inbox may keep no more messages in memory.
func (ml *mail) isFull(ib *inbox) bool {
	n, bytes := ib.backlog()
	return ml.fullnessOf(n, bytes, n >= mailLimit || bytes >= mailBytes) >= 1
}

// fullnessOf returns at least 1 for the backlog of a full inbox. A large backlog may take only half of the node's memory
// budget, and none of a budget that is exhausted.
func (ml *mail) fullnessOf(n, bytes int, isLarge bool) float64 {
	rt := ml.shard.rt
	full := max(float64(n)/float64(rt.cfg.Mail.Inbox), float64(bytes)/inboxBytes)
	if !isLarge {
		return full
	}
	if rt.lacksMemory() {
		full = max(full, 1)
	}
	return max(full, float64(2*(bytes+n*messageOverhead))/float64(rt.cfg.MemoryBudget))
}

// lacksMemory reports whether eviction has failed to keep the grains within the memory budget.
func (r *Runtime) lacksMemory() bool { return r.budget.Used() > r.cfg.MemoryBudget }

// noteBacklog updates the node's table after the size of an inbox has changed.
func (ml *mail) noteBacklog(g *grain, ib *inbox) {
	s, limits, o := ml.shard, &ml.shard.rt.cfg.Mail, ib.overflow
	if ib.queues.volume.n < limits.Backlog && ib.bytes < mailBytes && ib.held.volume.n == 0 && o == nil && !ib.reported.Listed() {
		return
	}
	name, fullness := g.kind.kind.Name(), ml.fullness(ib)
	n, _ := ib.backlog()
	now := messaging.Backlog{Kind: s.rt.catalog.CurrentName(name), Key: g.key, Shard: s.id, Messages: n, Reached: ib.reached}
	times := messaging.BacklogTimes{Moved: ib.movedAt, Stuck: ml.stuckAt(g, ib), Present: s.now()}
	if o != nil {
		now.Messages, now.Uncounted = n+o.counted.n, o.n-o.tasks-o.counted.n
		fullness += max(float64(o.counted.n)/float64(limits.Inbox), float64(o.counted.bytes)/inboxBytes)
		ml.refillIfDue(g, ib)
	}
	ml.reportEndless(g, n+o.size())
	now.Slows, now.Large = fullness >= slowingFullness, fullness >= largeFullness
	now.Line = ib.waits.line()
	if held := ib.held.volume; held.n >= limits.Backlog || held.bytes >= mailBytes || (held.n > 0 && o != nil && o.n > o.tasks) {
		blocked, until := ml.blockedBy(ib)
		now.Blocked, times.Stuck = blocked, min(times.Stuck, until)
	}
	if ib.held.volume.n > n/2 { // the messages that pass a failing one do not shorten the backlog
		times.Moved = 0
	}
	s.rt.mail.backlogs.Update(kind.Address{Kind: name, Key: g.key}, &ib.reported, now, times)
}

// leaveBacklog keeps a grain that is being evicted in the node's table, because its inbox stays as it is until it is loaded again.
func (*mail) leaveBacklog(g *grain) {
	if ib := g.inbox(); ib != nil {
		ib.reported = messaging.ReportedBacklog{}
	}
}

// forgetBacklog takes a grain out of the node's table. It or leaveBacklog must be called before the inbox leaves memory.
func (ml *mail) forgetBacklog(g *grain) {
	if ib := g.inbox(); ib != nil && ib.reported.Listed() {
		ml.shard.rt.mail.backlogs.Update(kind.Address{Kind: g.kind.kind.Name(), Key: g.key}, &ib.reported, messaging.Backlog{}, messaging.BacklogTimes{})
	}
}

// refuseBacklogged returns an error if a call of g sends a message to a grain that has no room for it. The call is part of a
// cycle if that grain waits for one of the call's callers, and then sends anyway.
func (ml *mail) refuseBacklogged(g *grain, sent []kind.Message, c *call) error {
	rt := ml.shard.rt
	if !rt.mail.anyBacklog() {
		return nil
	}
	for i := range sent {
		to, ok := rt.undelayedRecipient(&sent[i])
		if !ok || to == g.storedAddress() { // a grain's messages to itself have their own limit
			continue
		}
		backlog := rt.backlogAt(to)
		isAwaited := func(by *quernv1.GrainCaller) bool {
			caller := kind.Address{Kind: rt.catalog.StoredName(by.GetKind()), Key: by.GetKey()}
			return caller == to || backlog.Awaits(caller)
		}
		switch {
		case backlog.Messages == 0 && len(backlog.Blocked) == 0, slices.ContainsFunc(c.callers(), isAwaited):
		case backlog.Slows:
			return ml.overloaded("about %d messages are waiting at %s/%s, which does not keep up; run quern grain show to see why",
				backlog.Messages, rt.catalog.CurrentName(to.Kind), to.Key)
		case backlog.Bars(g.storedAddress()):
			return ml.overloaded("too many messages are waiting at %s/%s behind one that fails or was put off; run quern grain show to see why",
				rt.catalog.CurrentName(to.Kind), to.Key)
		}
	}
	return nil
}

// backlogAt returns what the node knows of a grain's backlog, which is usually the zero value.
func (r *Runtime) backlogAt(at kind.Address) messaging.Backlog {
	if here := r.mail.backlogs.Find(at); here.Messages > 0 {
		return here
	}
	return r.mail.dispatcher.backlogs.Find(keyspace.Shard(at.Key, uint32(len(r.shards))), at)
}

// anyBacklog reports whether the node knows of a backlog at any grain.
func (m *sharedMail) anyBacklog() bool {
	return m.backlogs.Len() > 0 || m.dispatcher.backlogs.Len() > 0
}

// undelayedRecipient returns the recipient of a message, with the stored name of its kind. It returns false if the
// message is not sent at once, or if this node does not serve the kind.
func (r *Runtime) undelayedRecipient(one *kind.Message) (kind.Address, bool) {
	index := r.catalog.Index(one.Kind)
	if one.Cancel || one.Due != 0 || index < 0 {
		return kind.Address{}, false
	}
	return kind.Address{Kind: r.kinds[index].kind.Name(), Key: one.Key}, true
}

// askForBacklogs sends an empty delivery to each shard of another node that has not reported its backlogs lately.
func (dp *dispatcher) askForBacklogs() {
	for _, shard := range dp.backlogs.Due() {
		dp.carry(shard, shard, nil, func(error) {}) // if it keeps failing, the shard's entries expire
	}
}

// Backlog describes a grain at which many messages wait.
type Backlog = messaging.Backlog

// TaskBacklog describes a task whose attempts wait.
type TaskBacklog = taskpool.Backlog

// Backlogs returns up to limit grains in memory that have the largest backlogs, and all tasks whose attempts wait.
func (r *Runtime) Backlogs(limit int) ([]Backlog, []TaskBacklog) {
	return r.mail.backlogs.Largest(limit), r.taskSlots.Backlogs()
}
