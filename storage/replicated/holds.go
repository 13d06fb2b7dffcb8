package replicated

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// holdTicks is how long the log is held for a replica that makes no progress. With the default tick, that
// is fillPatience.
const holdTicks = 1200

// wholeLog is the first needed entry after a start, until a leader knows better.
const wholeLog = 1

// logHolds keeps the log for other replicas. One that gets a snapshot has a hold until it has caught up, which is
// limited in time but not in size. The entries that any other replica lacks are limited in size but not in time. The
// disk overrules both if it runs short of room; see dirDisk.trimLog.
//
// The followers keep the same entries, so that the next leader has them. The leader sends the index in the
// LogTerm field of its heartbeats, which raft leaves unused.
type logHolds struct {
	// of is empty except on the leader.
	of map[uint64]*hold
	// index is the entry after which the log is kept, or 0 if nothing is held.
	index uint64
	// committed is the commit index as of the previous tick.
	committed uint64
	// needed is the first entry that a replica lacks, among the replicas that the leader's log can still serve. It is 0
	// under a leader that gives no advice. inherited stands in for a replica that has not responded to this leader.
	needed, inherited uint64
}

// A hold keeps the entries after index for one replica. renewed is the core's age at its last progress.
type hold struct {
	index   uint64
	renewed int64
}

// hold is called when a replica begins to receive the snapshot with the given index.
func (c *core) hold(member, index uint64) {
	if c.leader == c.self && c.needsImage(member) {
		c.holds.of[member] = &hold{index, c.age}
		c.holds.include(index)
		c.disk.Hold(c.holds.index)
	}
}

// endHold is called when the transfer of a snapshot has failed.
func (c *core) endHold(member uint64) {
	if c.needsImage(member) {
		delete(c.holds.of, member)
	}
}

func (hs *logHolds) include(index uint64) {
	if hs.index == 0 || index < hs.index {
		hs.index = index
	}
}

// lead is called when the leader has changed. A new leader does not know for whom the log was held, so it
// holds the log for each replica until that one turns out to have caught up.
func (hs *logHolds) lead(c *core) {
	hs.of = map[uint64]*hold{}
	hs.committed = c.hard.GetCommit()
	first, _ := c.disk.FirstIndex()
	hs.inherited = max(hs.needed, first)
	if c.leader == c.self && hs.index > 0 {
		c.raw.WithProgress(func(id uint64, _ raft.ProgressType, _ tracker.Progress) { hs.of[id] = &hold{hs.index, c.age} })
	}
}

func (hs *logHolds) tick(c *core) {
	if c.leader == c.self {
		hs.advance(c)
		hs.needed = hs.firstNeeded(c)
	}
	c.disk.Hold(hs.index)
	c.disk.Need(hs.needed)
}

func (hs *logHolds) firstNeeded(c *core) uint64 {
	first, _ := c.disk.FirstIndex()
	needed := c.hard.GetCommit() + 1
	c.raw.WithProgress(func(_ uint64, _ raft.ProgressType, p tracker.Progress) {
		next := p.Match + 1
		if p.Match == 0 {
			next = hs.inherited
		}
		if next >= first {
			needed = min(needed, next)
		}
	})
	return needed
}

// advance moves each hold along with its replica, and ends the holds that have no more use.
func (hs *logHolds) advance(c *core) {
	hs.index = 0
	for id, h := range hs.of {
		p, member := c.progress(id)
		// The time to receive and install a snapshot grows with its size. A transfer that fails ends the hold.
		copying := p.Match < h.index && c.silence(id) <= electionTicks && !c.room.short[id]
		if copying || p.Match > h.index {
			h.index, h.renewed = max(h.index, p.Match), c.age
		}
		if !member || p.Match >= max(h.index, hs.committed) || c.age-h.renewed > holdTicks {
			delete(hs.of, id)
		} else if first, _ := c.disk.FirstIndex(); h.index+1 >= first {
			hs.include(h.index)
		}
	}
	hs.committed = c.hard.GetCommit()
}

// annotate adds the index to a heartbeat. It also removes the entries from a probe of a replica that has a hold.
// Raft repeats that probe with every heartbeat until the snapshot is installed, which would clog a slow link.
func (hs *logHolds) annotate(c *core, m *raftpb.Message) {
	if m.GetType() == raftpb.MsgHeartbeat && hs.index > 0 {
		m.LogTerm = new(hs.index)
	}
	if m.GetType() == raftpb.MsgApp && hs.of[m.GetTo()] != nil {
		if p, _ := c.progress(m.GetTo()); p.State == tracker.StateProbe {
			m.Entries = nil
		}
	}
}

// progress returns the leader's view of a replica.
func (c *core) progress(member uint64) (p tracker.Progress, found bool) {
	c.raw.WithProgress(func(id uint64, _ raft.ProgressType, of tracker.Progress) {
		if id == member {
			p, found = of, true
		}
	})
	return p, found
}
