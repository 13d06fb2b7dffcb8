package messaging

import (
	"cmp"
	"hash/fnv"
	"io"
	"maps"
	"math"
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
	// Messages omits the uncounted ones, which wait on disk and slow nobody.
	Messages, Uncounted int
	// Slows is set if the grain has no room for any sender. Blocked has further senders for which it has none.
	Slows   bool
	Blocked []Grain
	// Large is set if the inbox is so full that other nodes must know of it too.
	Large bool
	// Line is empty unless the grain itself waits for room.
	Line Line
	// Moved is about the time at which the grain last took a message, or had none.
	Moved time.Time
	// Stuck is the time from which the grain slows nobody, because it has made no progress. It may be zero.
	Stuck time.Time
	// Reached is the latest time at which a message that the grain has taken was sent, in Unix milliseconds.
	Reached int64

	clock clock // of Moved and Stuck
}

// clock returns the present time. Nil means the system clock.
type clock func() time.Time

func (c clock) now() time.Time {
	if c == nil {
		return time.Now()
	}
	return c()
}

// Grain is the hash of a grain's address, with the stored name of its kind. It is the same on all nodes.
type Grain = uint64

// GrainAt returns the hash of an address.
func GrainAt(at kind.Address) Grain {
	h := fnv.New64a()
	_, _ = io.WriteString(h, at.Kind+"/"+at.Key) // a hash never fails
	return h.Sum64()
}

// Line has the grain for which a grain waits, the one for which that waits, and so on. It must not be modified.
type Line []Grain

// maxLine is the length at which a line counts as a cycle.
const maxLine = 64

// Behind returns the line of a grain that waits for the one at the given address, which has the line l.
// The result ends at maxLine, so the lines of a cycle stop changing.
func (l Line) Behind(at kind.Address) Line {
	return append(Line{GrainAt(at)}, l[:min(len(l), maxLine-1)]...)
}

// stalledAfter is how long a backlog may make no progress before senders wait only if it is full.
const stalledAfter = 3 * time.Second

// Moving returns the size of the backlog if the grain has taken a message lately or waits for room, and 0 otherwise.
func (b *Backlog) Moving() int {
	if !b.isLarge() || (len(b.Line) == 0 && b.clock.now().Sub(b.Moved) >= stalledAfter) {
		return 0
	}
	return b.Messages
}

// Bars reports whether the grain has no room for a sender whose messages are failing.
func (b *Backlog) Bars(sender kind.Address) bool {
	return len(b.Blocked) > 0 && slices.Contains(b.Blocked, GrainAt(sender))
}

// Delays reports whether the turn of a message must wait before it sends to the grain. A sender that is ahead also waits for a
// backlog that is not full. No sender waits for a grain that is waiting for it.
func (b *Backlog) Delays(sender kind.Address, isAhead bool) bool {
	return (b.Slows || b.Bars(sender) || (isAhead && b.Moving() > 0)) && !b.Awaits(sender)
}

// Awaits reports whether the grain waits for another, directly or through further grains.
func (b *Backlog) Awaits(other kind.Address) bool {
	return len(b.Line) >= maxLine || (len(b.Line) > 0 && slices.Contains(b.Line, GrainAt(other)))
}

func (b *Backlog) isLarge() bool { return b.Messages >= reportedMessages || b.Large }

// isSevere reports whether the backlog is of interest to operators.
func (b *Backlog) isSevere() bool {
	return b.Messages >= reportedMessages || b.Slows || b.Uncounted > 0
}

// IsStuck reports whether the grain has made no progress for so long that its senders continue.
func (b *Backlog) IsStuck() bool { return !b.Stuck.IsZero() && !b.clock.now().Before(b.Stuck) }

// Backlogs is a node's table of the inboxes in memory that have a large backlog. The zero value is an
// empty table. Its methods may be called concurrently.
type Backlogs struct {
	// Now is the clock that the shards follow. Nil means the system clock.
	Now func() time.Time

	n       atomic.Int32 // the size of the table, which is usually 0
	changes atomic.Uint64

	mu     sync.RWMutex
	grains map[kind.Address]Backlog // by the stored name of the kind
}

// Len returns the size of the table, without locking it.
func (b *Backlogs) Len() int { return int(b.n.Load()) }

// Changes returns how often the table has been changed.
func (b *Backlogs) Changes() uint64 { return b.changes.Load() }

// NextRelief returns the time until a backlog next counts as stalled or stuck, so that its senders may continue. It
// returns 0 if none will.
func (b *Backlogs) NextRelief() (next time.Duration) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	present := clock(b.Now).now()
	for _, one := range b.grains {
		for _, at := range []time.Time{one.Moved.Add(stalledAfter), one.Stuck} {
			if left := at.Sub(present); left > 0 && (next == 0 || left < next) {
				next = left
			}
		}
	}
	return next
}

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
	moved, stuck int64 // in milliseconds
	blocked      []Grain
	line         Line
}

// Listed reports whether the inbox has an entry.
func (r *ReportedBacklog) Listed() bool { return r.messages != 0 }

// BacklogTimes has the times of a backlog, in milliseconds on its shard's clock. Stuck may be Never.
type BacklogTimes struct{ Moved, Stuck, Present int64 }

// Never is later than any time.
const Never = math.MaxInt64

// Update adds, changes or removes the entry of a grain, given its current backlog. It derives the fields Moved and Stuck from the times.
func (b *Backlogs) Update(at kind.Address, was *ReportedBacklog, now Backlog, times BacklogTimes) {
	total := int32(min(now.Messages+now.Uncounted, math.MaxInt32))
	if total == 0 || (!now.isSevere() && !now.Large && len(now.Blocked) == 0) {
		if was.Listed() {
			*was = ReportedBacklog{}
			b.change(func() { delete(b.grains, at) })
		}
		return
	}
	change := int(total) - int(was.messages)
	hasMoved := max(times.Moved-was.moved, times.Stuck-was.stuck, was.stuck-times.Stuck) >= movePrecision.Milliseconds()
	differs := now.Slows != was.slows || now.isLarge() != was.large || !slices.Equal(now.Blocked, was.blocked) || !slices.Equal(now.Line, was.line)
	if !differs && max(change, -change) < backlogPrecision && !hasMoved {
		return
	}
	*was = ReportedBacklog{total, now.Slows, now.isLarge(), times.Moved, times.Stuck, now.Blocked, now.Line}
	now.clock = b.Now
	present := now.clock.now()
	now.Moved = present.Add(-time.Duration(min(times.Present-times.Moved, stalledAfter.Milliseconds())) * time.Millisecond)
	if times.Stuck != Never {
		now.Stuck = present.Add(time.Duration(max(times.Stuck-times.Present, 0)) * time.Millisecond)
	}
	b.change(func() { b.grains[at] = now })
}

// Adopt returns the note for an inbox that has just been loaded. The grain may have an entry from before its eviction,
// which the next Update replaces.
func (b *Backlogs) Adopt(at kind.Address) ReportedBacklog {
	if b.Len() == 0 || b.find(at).Kind == "" {
		return ReportedBacklog{}
	}
	return ReportedBacklog{messages: -backlogPrecision}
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
	b.changes.Add(1)
}

// Find returns the entry of a grain, or the zero value if it has none or is stuck.
func (b *Backlogs) Find(at kind.Address) Backlog {
	if one := b.find(at); !one.IsStuck() {
		return one
	}
	return Backlog{}
}

func (b *Backlogs) find(at kind.Address) Backlog {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return b.grains[at]
}

// Largest returns up to limit entries for operators, largest first. It omits the grains that wait for others.
func (b *Backlogs) Largest(limit int) []Backlog {
	b.mu.RLock()
	defer b.mu.RUnlock()
	all := slices.SortedFunc(maps.Values(b.grains), func(x, y Backlog) int {
		return cmp.Or(cmp.Compare(y.Messages+y.Uncounted, x.Messages+x.Uncounted), cmp.Compare(x.Key, y.Key), cmp.Compare(x.Kind, y.Kind))
	})
	all = slices.DeleteFunc(all, func(one Backlog) bool { return !one.isSevere() || len(one.Line) > 0 })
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
		if (!one.Slows && !one.Large && len(one.Blocked) == 0) || one.IsStuck() || len(all) == maxResponseBacklogs || !in(one.Shard) {
			continue
		}
		told := &quernv1.PeerBacklog{
			Shard: one.Shard, Kind: at.Kind, Key: at.Key, Moving: uint32(one.Moving()), ReachedMs: one.Reached, Barred: one.Blocked, Line: one.Line,
		}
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
	backlogs     map[kind.Address]Backlog // by the stored name of the kind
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
	news := &remoteShard{backlogs: make(map[kind.Address]Backlog), heard: now, asked: now}
	for _, one := range told {
		if one.GetShard() == shard {
			news.backlogs[kind.Address{Kind: one.GetKind(), Key: one.GetKey()}] = backlogOf(one, now)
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

func backlogOf(told *quernv1.PeerBacklog, now time.Time) Backlog {
	b := Backlog{
		Messages: int(max(told.GetMessages(), told.GetMoving())), Slows: told.GetMessages() > 0, Large: true,
		Blocked: told.GetBarred(), Line: told.GetLine(), Reached: told.GetReachedMs(),
	}
	if told.GetMoving() > 0 {
		b.Moved = now
	}
	return b
}

// Find returns the entry of a grain, or the zero value.
func (r *RemoteBacklogs) Find(shard uint32, at kind.Address) Backlog {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if s := r.shards[shard]; s != nil {
		return s.backlogs[at]
	}
	return Backlog{}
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
