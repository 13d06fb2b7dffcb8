package replicated

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"

	"github.com/quern-io/quern/storage/internal/throttle"
)

// A minority can slow each replica's commits down to minorityPace, or to minorityFactor times the pace of the
// majority. That covers equal disks whose compactions are out of step, but a failing disk is left behind.
const (
	minorityPace   = throttle.Pace(500 * time.Millisecond)
	minorityFactor = 4
)

// pacing finds the pace at which the replicas' state databases can take commits. Each replica asks for a pace in its
// heartbeat responses, and the leader announces the result in its heartbeats; see advice. Commits wait before they
// become proposals, so the pace delays no raise, barrier or message of raft.
type pacing struct {
	// own is the pace that this replica asks for, and agreed is the pace of the group.
	own, agreed throttle.Pace
	// asked has the other replicas' requests to the current leader.
	asked map[uint64]throttle.Pace
}

// agree runs on the leader. It ignores the replicas that are away or catching up.
func (ps *pacing) agree(c *core) {
	ps.asked[c.self] = ps.own
	var slowest throttle.Pace
	var present []throttle.Pace // of the voters
	voters := 0
	c.raw.WithProgress(func(id uint64, kind raft.ProgressType, p tracker.Progress) {
		if kind == raft.ProgressTypePeer {
			voters++
		}
		if c.silence(id) > electionTicks || p.Match < c.membership.earlier {
			return
		}
		slowest = max(slowest, ps.asked[id])
		if kind == raft.ProgressTypePeer {
			present = append(present, ps.asked[id])
		}
	})
	ps.agreed = slowest
	if len(present) > voters/2 {
		slices.Sort(present)
		ps.agreed = min(slowest, max(minorityPace, minorityFactor*present[voters/2]))
	}
}

// updatePace is called on every tick.
func (g *group) updatePace() {
	ps := &g.core.pacing
	ps.own = g.disk.Pace()
	g.pace.Store(int64(max(ps.own, ps.agreed)))
	if g.core.applyStalled || g.lag.slow.Load() != nil { // the others do not wait for this disk
		ps.own = 0
	}
}

// commitPace is the pace of this replica's commits.
func (g *group) commitPace() throttle.Pace {
	pace := throttle.Pace(g.pace.Load())
	if pace == 0 || isClosed(g.quit) {
		return 0
	}
	return pace
}

// applyPace is the pace at which entries are applied. It matters only to a replica that is far behind, which would
// otherwise run into a stop and take its disk for hung.
func (g *group) applyPace() throttle.Pace {
	if g.pace.Load() == 0 || !g.disk.Backlogged() {
		return 0
	}
	return g.disk.Pace()
}

// Pace implements disk.
func (d *dirDisk) Pace() throttle.Pace {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return d.db.Pace()
}

// Backlog estimates the bytes that this replica's compactions have yet to rewrite. It does not block.
func (s *Store) Backlog() int64 {
	d, ok := s.disk.(*dirDisk)
	if !ok {
		return 0
	}
	d.mu.RLock()
	defer d.mu.RUnlock()
	return d.db.Backlog()
}

// Throttled returns the part of the recent time for which this replica's commits were delayed because of the backlog
// of any replica. It does not block.
func (s *Store) Throttled() float64 { return s.group.commits.Share() }
