package replicated

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

// ErrSlowDisk means that this replica's disk is much slower than those of a majority of the voters.
var ErrSlowDisk = errors.New("replicated: the disk is much slower than those of the other replicas")

const (
	// An entry is late if this replica needs lateFactor times as long to save it as the others need to
	// commit it, and at least lateBy longer. Equal disks differ by a factor of up to two, because an entry
	// may have to wait for one earlier save.
	lateFactor = 4
	lateBy     = 50 * time.Millisecond
	// A disk is slow once entries have been late for slowAfter. A time without late entries makes up for
	// half as much.
	slowAfter = 5 * time.Second
	// maxWeight limits the time that one entry stands for, so that a single pause decides nothing.
	maxWeight = time.Second
	// A disk that hangs twice within hangsWithin is slow too.
	hangsWithin = 5 * time.Minute
)

// Slow returns an ErrSlowDisk if a majority keeps committing entries long before this replica has saved
// them, or if its disk keeps hanging. A disk without which nothing is committed is therefore not slow, and
// neither are disks that are all equally slow. A follower judges by its own commits and raises, so the
// result changes only while it makes some, or while it falls behind the leader. Slow does not block.
func (s *Store) Slow() error {
	if why := s.group.lag.slow.Load(); why != nil {
		return *why
	}
	return nil
}

// lag compares this replica's disk with the others, by following at most one entry per tick from its
// arrival until it is saved. It needs no reports from the other replicas, which may run any release.
// Except for the field slow, it belongs to the goroutine that owns the core.
type lag struct {
	// due is set by each tick, and cleared when an entry is chosen.
	due bool
	// seen is the index of the last entry that has arrived.
	seen uint64
	// backlog is the number of committed entries that were missing when this replica began to lack some.
	backlog uint64

	// save contains the entry that is being followed, or is nil. committed is zero until the entry is known
	// to be committed.
	save               *save
	index              uint64
	arrived, committed time.Time

	// late is the time for which entries have been late, as of judged. It is between 0 and slowAfter.
	late   time.Duration
	judged time.Time
	hung   time.Time // when the disk last began to hang
	slow   atomic.Pointer[error]
}

// follow is called after each flush of the core, before the new saves begin.
func (l *lag) follow(c *core) {
	missing := c.announced - min(c.announced, c.last)
	if missing == 0 || l.backlog == 0 {
		l.backlog = missing
	}
	if l.due && l.save == nil && c.last > l.seen && len(c.saves) > 0 {
		l.choose(c, missing > l.backlog)
	}
	l.seen = c.last
	if l.save != nil && l.committed.IsZero() && c.hard.GetCommit() >= l.index {
		l.committed = time.Now()
	}
}

// choose starts to follow an entry that has just arrived, and whose commit this replica will learn of at
// once. The leader tells a follower only about the follower's own proposals without a delay.
//
// Those proposals may never arrive at a follower that falls further and further behind. It therefore follows
// any entry, all of which are committed already. A follower that is catching up does not, since its saves may
// be large.
func (l *lag) choose(c *core, fallsBehind bool) {
	s := c.saves[len(c.saves)-1]
	for _, e := range slices.Backward(s.entries) {
		if e.GetIndex() <= l.seen {
			return
		}
		h, _, _ := cutHeader(e.GetData()) // an entry without a header has no origin
		if c.leader == c.self || fallsBehind || h.origin == c.proposals.origin {
			l.due = false
			l.save, l.index = s, e.GetIndex()
			l.arrived, l.committed = time.Now(), time.Time{}
			return
		}
	}
}

// saved is called when a save is on disk.
func (l *lag) saved(s *save) {
	if s != l.save {
		return
	}
	l.save = nil
	now := time.Now()
	weight := min(now.Sub(l.judged), maxWeight)
	l.judged = now
	own, others := now.Sub(l.arrived), l.committed.Sub(l.arrived)
	if l.committed.IsZero() || own < lateFactor*others || own < others+lateBy {
		l.late = max(l.late-weight/2, 0)
		if l.late == 0 {
			l.slow.Store(nil)
		}
		return
	}
	l.late = min(l.late+weight, slowAfter)
	if l.late == slowAfter && l.slow.Load() == nil {
		l.slow.Store(new(fmt.Errorf("%w: a write took %v longer", ErrSlowDisk, (own - others).Round(time.Millisecond))))
	}
}

// hangs is called when the replica begins to fail because of its disk. The log and the state database may
// both report the same hang, so a report counts as a new hang only if an entry was saved in between.
func (l *lag) hangs() {
	now := time.Now()
	if now.Sub(l.hung) < hangsWithin && l.judged.After(l.hung) {
		l.late = slowAfter
		l.slow.Store(new(fmt.Errorf("%w: it keeps hanging or failing for seconds", ErrSlowDisk)))
	}
	l.hung = now
}
