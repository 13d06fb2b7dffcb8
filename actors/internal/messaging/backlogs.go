package messaging

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Backlog describes a grain at which many messages wait.
type Backlog struct {
	Kind, Key string
	Shard     uint32
	Messages  int
	// Slows is set if the calls that send to the grain are refused.
	Slows bool
	// Large is set if the inbox is so full that the loops of other nodes must wait too.
	Large bool
	// Moved is about the time at which the grain last took a message, or had none.
	Moved time.Time
	// Reached is the latest time at which a message that the grain has taken was sent, in Unix milliseconds.
	Reached int64
}

// StuckAfter is how long a backlog may make no progress before senders stop waiting for it.
const StuckAfter = 3 * time.Second

// Moving returns the size of the backlog if the grain has taken a message lately, and 0 otherwise.
func (b Backlog) Moving() int {
	if b.Messages == 0 || time.Since(b.Moved) >= StuckAfter {
		return 0
	}
	return b.Messages
}

// isReported reports whether operators are told of the backlog.
func (b Backlog) isReported() bool { return b.Messages >= reportedMessages || b.Slows }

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
	// movePrecision is the time by which a listed move may be off.
	movePrecision = 100 * time.Millisecond
)

// ReportedBacklog is an inbox's note of its entry in the table, so that most changes need no lock.
type ReportedBacklog struct {
	messages     int32 // 0 if the inbox has no entry
	slows, large bool
	moved        int64 // in milliseconds
}

// Listed reports whether the inbox has an entry.
func (r *ReportedBacklog) Listed() bool { return r.messages != 0 }

// Update adds, changes or removes the entry of a grain, given its current backlog. It derives the field Moved from
// the time of the last move and the present, which are in milliseconds on the shard's clock.
func (b *Backlogs) Update(at kind.Address, was *ReportedBacklog, now Backlog, moved, present int64) {
	if now.Messages == 0 || (!now.isReported() && !now.Large) {
		if was.Listed() {
			*was = ReportedBacklog{}
			b.change(func() { delete(b.grains, at) })
		}
		return
	}
	change := now.Messages - int(was.messages)
	hasMoved := moved-was.moved >= movePrecision.Milliseconds()
	if now.Slows != was.slows || now.Large != was.large || max(change, -change) >= backlogPrecision || hasMoved {
		*was = ReportedBacklog{int32(now.Messages), now.Slows, now.Large, moved}
		now.Moved = time.Now().Add(-time.Duration(min(present-moved, StuckAfter.Milliseconds())) * time.Millisecond)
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

// Largest returns up to limit entries for operators, largest first.
func (b *Backlogs) Largest(limit int) []Backlog {
	b.mu.RLock()
	defer b.mu.RUnlock()
	all := slices.SortedFunc(maps.Values(b.grains), func(x, y Backlog) int {
		return cmp.Or(cmp.Compare(y.Messages, x.Messages), cmp.Compare(x.Key, y.Key), cmp.Compare(x.Kind, y.Kind))
	})
	all = slices.DeleteFunc(all, func(one Backlog) bool { return !one.isReported() })
	return all[:min(len(all), limit)]
}

// A node learns of the backlogs on other nodes from the responses to its deliveries. It then refuses the calls
// that would cause further deliveries, so it has to ask whether a backlog has gone.

const (
	// askEvery is the time since its last response after which a shard is asked about its backlogs.
	askEvery = time.Second
	// remoteBacklogTTL is the time since its last response after which a shard's backlogs are forgotten.
	remoteBacklogTTL = 5 * time.Second
	// maxResponseBacklogs limits the backlogs in one response.
	maxResponseBacklogs = 1000
)

// Slowing returns the backlogs that slow their senders, in the shards for which the function returns true.
func (b *Backlogs) Slowing(in func(shard uint32) bool) (all []*quernv1.PeerBacklog) {
	if b.Len() == 0 {
		return nil
	}
	b.mu.RLock()
	defer b.mu.RUnlock()
	for at, one := range b.grains {
		if (!one.Slows && !one.Large) || len(all) == maxResponseBacklogs || !in(one.Shard) {
			continue
		}
		told := &quernv1.PeerBacklog{Shard: one.Shard, Kind: at.Kind, Key: at.Key, Moving: uint32(one.Moving()), ReachedMs: one.Reached}
		if one.Slows {
			told.Messages = uint32(one.Messages)
		}
		all = append(all, told)
	}
	return all
}

// RemoteBacklogs is a node's table of the grains on other nodes that slow their senders. The zero value is an
// empty table. Its methods may be called concurrently.
type RemoteBacklogs struct {
	n atomic.Int32 // the size of the table, which is usually 0

	mu     sync.RWMutex
	shards map[uint32]*remoteShard
}

type remoteShard struct {
	backlogs     map[kind.Address]*quernv1.PeerBacklog // by the stored name of the kind
	heard, asked time.Time
}

// Len returns the number of shards that have such grains, without locking the table.
func (r *RemoteBacklogs) Len() int { return int(r.n.Load()) }

// Update replaces a shard's backlogs with those in a response, which it keeps. It ignores the backlogs of other shards.
func (r *RemoteBacklogs) Update(shard uint32, told []*quernv1.PeerBacklog) {
	if len(told) == 0 && r.Len() == 0 {
		return
	}
	now := time.Now()
	news := &remoteShard{backlogs: make(map[kind.Address]*quernv1.PeerBacklog), heard: now, asked: now}
	for _, one := range told {
		if one.GetShard() == shard {
			news.backlogs[kind.Address{Kind: one.GetKind(), Key: one.GetKey()}] = one
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.shards == nil {
		r.shards = make(map[uint32]*remoteShard)
	}
	r.shards[shard] = news
	if len(news.backlogs) == 0 {
		delete(r.shards, shard)
	}
	r.n.Store(int32(len(r.shards)))
}

// Find returns the entry of a grain, or nil.
func (r *RemoteBacklogs) Find(shard uint32, at kind.Address) *quernv1.PeerBacklog {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if s := r.shards[shard]; s != nil {
		return s.backlogs[at]
	}
	return nil
}

// Due returns the shards that the caller must ask now, and forgets those that have stopped responding.
func (r *RemoteBacklogs) Due() (shards []uint32) {
	if r.Len() == 0 {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for shard, s := range r.shards {
		if time.Since(s.heard) >= remoteBacklogTTL {
			delete(r.shards, shard)
		} else if time.Since(s.asked) >= askEvery {
			s.asked = time.Now()
			shards = append(shards, shard)
		}
	}
	r.n.Store(int32(len(r.shards)))
	return shards
}
