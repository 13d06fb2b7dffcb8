package actors

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/quern-io/quern/internal/kind"
)

// A backlog at one grain slows the senders to that grain, and no other grain. Once an inbox is nearly
// full, the calls on this node that send to it fail with OVERLOADED, and their callers back off. Once it is
// full, further messages return to their senders, where they count against those senders' limits.

const (
	// slowingFullness is the fullness of an inbox from which calls may not send to it.
	slowingFullness = 0.75
	// reportedMessages is the size from which a backlog is reported even if its inbox has room.
	reportedMessages = 10_000
	// backlogPrecision is the number of messages by which a reported size may be off.
	backlogPrecision = 100
)

// fullness returns the part of an inbox that its backlog fills. The result is at least 1 if the inbox is
// full. Beyond mailLimit messages, a backlog may take only half of the node's memory budget, and none of
// a budget that is exhausted.
func (ml *mail) fullness(ib *inbox) float64 {
	rt := ml.shard.rt
	n, bytes := ib.backlog()
	full := max(float64(n)/inboxMessages, float64(bytes)/inboxBytes)
	if n < mailLimit {
		return full
	}
	if rt.budget.Used() > rt.cfg.MemoryBudget {
		return max(full, 1)
	}
	return max(full, float64(2*(bytes+n*messageOverhead))/float64(rt.cfg.MemoryBudget))
}

// Backlog describes a grain at which many messages wait.
type Backlog struct {
	Kind, Key string
	Messages  int
	// Slows is set if the calls that send to the grain are refused.
	Slows bool

	shard uint32
}

// reportedBacklog is what the node's table says about an inbox. It is zero if the inbox is not in the table.
type reportedBacklog struct {
	messages int32
	slows    bool
}

// backlogs is the node's table of the inboxes in memory that have a large backlog. Its methods may be
// called concurrently.
type backlogs struct {
	n atomic.Int32 // the size of the table, which is usually 0

	mu     sync.RWMutex
	grains map[kind.Address]Backlog // by the stored name of the kind
}

// change runs a function that changes the table.
func (b *backlogs) change(apply func(map[kind.Address]Backlog)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.grains == nil {
		b.grains = make(map[kind.Address]Backlog)
	}
	apply(b.grains)
	b.n.Store(int32(len(b.grains)))
}

func (b *backlogs) removeShard(shard uint32) {
	b.change(func(grains map[kind.Address]Backlog) {
		maps.DeleteFunc(grains, func(_ kind.Address, one Backlog) bool { return one.shard == shard })
	})
}

func (b *backlogs) find(at kind.Address) Backlog {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return b.grains[at]
}

// noteBacklog updates the node's table after the size of an inbox has changed.
func (ml *mail) noteBacklog(g *grain, ib *inbox) {
	if len(ib.messages) < mailLimit && ib.bytes < mailBytes && ib.reported.messages == 0 {
		return
	}
	s := ml.shard
	n, _ := ib.backlog()
	slows := ml.fullness(ib) >= slowingFullness
	if n == 0 || (n < reportedMessages && !slows) {
		ml.forgetBacklog(g)
		return
	}
	change := n - int(ib.reported.messages)
	if slows == ib.reported.slows && max(change, -change) < backlogPrecision {
		return
	}
	ib.reported = reportedBacklog{int32(n), slows}
	name := g.kind.kind.Name()
	s.rt.mail.backlogs.change(func(grains map[kind.Address]Backlog) {
		grains[kind.Address{Kind: name, Key: g.key}] = Backlog{s.rt.catalog.CurrentName(name), g.key, n, slows, s.id}
	})
}

// forgetBacklog takes a grain out of the node's table. It must be called before its inbox leaves memory.
func (ml *mail) forgetBacklog(g *grain) {
	ib := g.inbox()
	if ib == nil || ib.reported.messages == 0 {
		return
	}
	ib.reported = reportedBacklog{}
	ml.shard.rt.mail.backlogs.change(func(grains map[kind.Address]Backlog) {
		delete(grains, kind.Address{Kind: g.kind.kind.Name(), Key: g.key})
	})
}

// refuseBacklogged returns an error if a message is due now at a grain of this node whose inbox is nearly full.
func (ml *mail) refuseBacklogged(sent []kind.Message) error {
	rt := ml.shard.rt
	if rt.mail.backlogs.n.Load() == 0 {
		return nil
	}
	for i := range sent {
		one := &sent[i]
		index := rt.catalog.Index(one.Kind)
		if one.Cancel || one.Due != 0 || index < 0 {
			continue
		}
		to := rt.mail.backlogs.find(kind.Address{Kind: rt.kinds[index].kind.Name(), Key: one.Key})
		if to.Slows {
			return ml.overloaded("about %d messages are waiting at %s/%s, which does not keep up; run quern grain show to see why", to.Messages, to.Kind, to.Key)
		}
	}
	return nil
}

// Backlogs returns the grains in memory that have the largest backlogs of messages, largest first.
func (r *Runtime) Backlogs(limit int) []Backlog {
	b := &r.mail.backlogs
	b.mu.RLock()
	defer b.mu.RUnlock()
	all := slices.SortedFunc(maps.Values(b.grains), func(x, y Backlog) int {
		return cmp.Or(cmp.Compare(y.Messages, x.Messages), cmp.Compare(x.Key, y.Key), cmp.Compare(x.Kind, y.Kind))
	})
	return all[:min(len(all), limit)]
}
