package messaging

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/quern-io/quern/internal/kind"
)

// Backlog describes a grain at which many messages wait.
type Backlog struct {
	Kind, Key string
	Shard     uint32
	Messages  int
	// Slows is set if the calls that send to the grain are refused.
	Slows bool
}

// Backlogs is a node's table of the inboxes in memory that have a large backlog. The zero value is an
// empty table. Its methods may be called concurrently.
type Backlogs struct {
	n atomic.Int32 // the size of the table, which is usually 0

	mu     sync.RWMutex
	grains map[kind.Address]Backlog // by the stored name of the kind
}

// Len returns the size of the table, without locking it.
func (b *Backlogs) Len() int { return int(b.n.Load()) }

const (
	// reportedMessages is the size from which a backlog is listed even if it slows nobody.
	reportedMessages = 10_000
	// backlogPrecision is the number of messages by which a listed size may be off.
	backlogPrecision = 100
)

// ReportedBacklog is an inbox's note of its entry in the table, so that most changes need no lock.
type ReportedBacklog struct {
	messages int32 // 0 if the inbox has no entry
	slows    bool
}

// Listed reports whether the inbox has an entry.
func (r *ReportedBacklog) Listed() bool { return r.messages != 0 }

// Update adds, changes or removes the entry of a grain, given its current backlog.
func (b *Backlogs) Update(at kind.Address, was *ReportedBacklog, now Backlog) {
	if now.Messages == 0 || (now.Messages < reportedMessages && !now.Slows) {
		if was.Listed() {
			*was = ReportedBacklog{}
			b.change(func() { delete(b.grains, at) })
		}
		return
	}
	change := now.Messages - int(was.messages)
	if now.Slows != was.slows || max(change, -change) >= backlogPrecision {
		*was = ReportedBacklog{int32(now.Messages), now.Slows}
		b.change(func() { b.grains[at] = now })
	}
}

// RemoveShard removes the entries of a shard's grains.
func (b *Backlogs) RemoveShard(shard uint32) {
	b.change(func() {
		maps.DeleteFunc(b.grains, func(_ kind.Address, one Backlog) bool { return one.Shard == shard })
	})
}

func (b *Backlogs) change(apply func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.grains == nil {
		b.grains = make(map[kind.Address]Backlog)
	}
	apply()
	b.n.Store(int32(len(b.grains)))
}

// Find returns the entry of a grain, or the zero value.
func (b *Backlogs) Find(at kind.Address) Backlog {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return b.grains[at]
}

// Largest returns up to limit entries, largest first.
func (b *Backlogs) Largest(limit int) []Backlog {
	b.mu.RLock()
	defer b.mu.RUnlock()
	all := slices.SortedFunc(maps.Values(b.grains), func(x, y Backlog) int {
		return cmp.Or(cmp.Compare(y.Messages, x.Messages), cmp.Compare(x.Key, y.Key), cmp.Compare(x.Kind, y.Kind))
	})
	return all[:min(len(all), limit)]
}
