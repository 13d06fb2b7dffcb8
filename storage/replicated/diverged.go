package replicated

import (
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
)

// agrees reports whether the replica may go on, and handle a message.
func (c *core) agrees(m *raftpb.Message) bool {
	if c.unfit == nil {
		c.unfit = c.checkLeader(m)
	}
	return c.unfit == nil
}

// checkLeader compares a message with this replica's disk, and returns ErrOldFolder or ErrDiverged if one of them
// has lost acknowledged entries. Raft assumes that no disk does, and never compares committed entries.
func (c *core) checkLeader(m *raftpb.Message) error {
	if m.GetType() == raftpb.MsgHeartbeat {
		// A heartbeat's commit index never exceeds the last index that this replica has acknowledged.
		if last, err := c.disk.LastIndex(); err == nil && m.GetCommit() > last {
			return ErrOldFolder
		}
	}
	if m.GetTerm() < c.term { // a former leader may have entries that were never committed
		return nil
	}
	switch m.GetType() {
	case raftpb.MsgApp:
		// Two logs that agree on an entry agree on all earlier ones, so the last committed one is enough.
		theirs := entryID{m.GetIndex(), m.GetLogTerm()}
		for _, e := range m.GetEntries() {
			if e.GetIndex() > c.settled() {
				break
			}
			theirs = entryID{e.GetIndex(), e.GetTerm()}
		}
		return c.checkEntry(theirs, m.GetTerm())
	case raftpb.MsgReadIndexResp: // the leader's last committed entry is of its own term; see barrier
		return c.checkEntry(entryID{m.GetIndex(), m.GetTerm()}, m.GetTerm())
	case raftpb.MsgSnap:
		meta := m.GetSnapshot().GetMetadata()
		return c.checkEntry(entryID{meta.GetIndex(), meta.GetTerm()}, m.GetTerm())
	default:
		return nil
	}
}

// settled returns an index up to which the entries on the disk are committed.
func (c *core) settled() uint64 { return max(c.applied, c.savedCommit) }

// checkEntry returns ErrDiverged if this replica has committed another entry in place of one of the leader's.
func (c *core) checkEntry(theirs entryID, leaderTerm uint64) error {
	if theirs.index > c.settled() {
		return nil
	}
	// The last dropped entry stands for the earlier ones, whose terms cannot be higher.
	first, _ := c.disk.FirstIndex()
	index := max(theirs.index, first-1)
	term, err := c.disk.Term(index)
	known := err == nil && term <= leaderTerm // a crash can leave a snapshot without the term of its sender
	if known && (theirs.term > term || (theirs.term < term && index == theirs.index)) {
		return fmt.Errorf("%w: its entry %d has term %d, but the leader's entry %d has term %d", ErrDiverged, index, term, theirs.index, theirs.term)
	}
	return nil
}
