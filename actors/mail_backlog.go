package actors

import (
	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/actors/internal/taskpool"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
)

// A backlog at one grain slows the senders to that grain, and no other grain. Once an inbox is nearly
// full, the calls that send to it fail with OVERLOADED, and their callers back off. Other nodes learn of it
// from their next delivery. Once it is full, further messages return to their senders, where they count
// against those senders' limits. A grain that sends in a loop has no caller, and is slowed by mail_loops.go.

const (
	// inboxMessages and inboxBytes limit the size of an inbox, which grows if its grain is slow to
	// process the messages from other grains.
	inboxMessages = 100_000
	inboxBytes    = 64 << 20
	// slowingFullness is the fullness of an inbox from which calls may not send to it.
	slowingFullness = 0.75
	// largeFullness is the fullness from which all loops wait for it. The rest takes their messages in transit.
	largeFullness = 0.25
)

// fullness returns the part of an inbox that its backlog fills. The result is at least 1 if the inbox is
// full. Beyond mailLimit messages that can run, a backlog may take only half of the node's memory budget, and none of
// a budget that is exhausted.
func (ml *mail) fullness(ib *inbox) float64 {
	rt := ml.shard.rt
	n, bytes := ib.backlog()
	full := max(float64(n)/inboxMessages, float64(bytes)/inboxBytes)
	if n-ib.failing.waiting < mailLimit {
		return full
	}
	if rt.budget.Used() > rt.cfg.MemoryBudget {
		return max(full, 1)
	}
	return max(full, float64(2*(bytes+n*messageOverhead))/float64(rt.cfg.MemoryBudget))
}

// noteBacklog updates the node's table after the size of an inbox has changed.
func (ml *mail) noteBacklog(g *grain, ib *inbox) {
	if len(ib.messages) < mailLimit && ib.bytes < mailBytes && !ib.reported.Listed() {
		return
	}
	s, name := ml.shard, g.kind.kind.Name()
	n, _ := ib.backlog()
	now := messaging.Backlog{Kind: s.rt.catalog.CurrentName(name), Key: g.key, Shard: s.id, Messages: n, Reached: ib.reached}
	fullness := ml.fullness(ib)
	now.Slows, now.Large = fullness >= slowingFullness, fullness >= largeFullness
	moved := ib.movedAt
	if ib.failing.waiting > n/2 { // the messages that pass a failing one do not shorten the backlog
		moved = 0
	}
	s.rt.mail.backlogs.Update(kind.Address{Kind: name, Key: g.key}, &ib.reported, now, moved, s.now())
}

// forgetBacklog takes a grain out of the node's table. It must be called before its inbox leaves memory.
func (ml *mail) forgetBacklog(g *grain) {
	if ib := g.inbox(); ib != nil && ib.reported.Listed() {
		ml.shard.rt.mail.backlogs.Update(kind.Address{Kind: g.kind.kind.Name(), Key: g.key}, &ib.reported, messaging.Backlog{}, 0, 0)
	}
}

// refuseBacklogged returns an error if a message is due now at a grain whose inbox is nearly full.
func (ml *mail) refuseBacklogged(sent []kind.Message) error {
	rt := ml.shard.rt
	if !rt.mail.anyBacklog() {
		return nil
	}
	for i := range sent {
		to, ok := rt.undelayedRecipient(&sent[i])
		if !ok {
			continue
		}
		waiting := int(rt.mail.dispatcher.backlogs.Find(keyspace.Shard(to.Key, uint32(len(rt.shards))), to).GetMessages())
		if here := rt.mail.backlogs.Find(to); here.Slows {
			waiting = here.Messages
		}
		if waiting > 0 {
			return ml.overloaded("about %d messages are waiting at %s/%s, which does not keep up; run quern grain show to see why",
				waiting, rt.catalog.CurrentName(to.Kind), to.Key)
		}
	}
	return nil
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
		dp.remote.Go(func() { _ = dp.carry(shard, &delivery{origin: shard}) }) // if it keeps failing, the shard's entries expire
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
