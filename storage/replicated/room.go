package replicated

import (
	"sync/atomic"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// room stops commits from using up the disk space that raises need. Each replica reports in
// its heartbeat responses whether its disk is full, and the leader reports in its heartbeats
// whether too many disks are full. Both reports use the Reject field, which raft does not use in
// those messages.
type room struct {
	// full is set while commits are refused. The flag is atomic because callers' goroutines read it.
	full atomic.Bool
	// short marks the replicas that have reported a full disk to the current leader.
	short map[uint64]bool
}

// annotate adds the disk space flag to a heartbeat or a heartbeat response.
func (r *room) annotate(m *raftpb.Message, d disk) {
	if (m.GetType() == raftpb.MsgHeartbeat && r.full.Load()) || (m.GetType() == raftpb.MsgHeartbeatResp && d.Room() != nil) {
		m.Reject = new(true)
	}
}

// count runs on the leader and decides whether the group must refuse commits. If any voter's disk
// is full, voters that do not respond also count as full.
func (r *room) count(c *core) {
	r.short[c.self] = c.disk.Room() != nil
	voters, short, silent := 0, 0, 0
	c.raw.WithProgress(func(id uint64, kind raft.ProgressType, _ tracker.Progress) {
		if kind != raft.ProgressTypePeer {
			return
		}
		voters++
		if r.short[id] {
			short++
		} else if c.silence(id) > electionTicks {
			silent++
		}
	})
	r.full.Store(short > 0 && voters-short-silent <= voters/2)
}
