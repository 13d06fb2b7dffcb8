package replicated

import "go.etcd.io/raft/v3/raftpb"

// catchUpBytes bounds how much of the applied log raft reads between two flushes.
const catchUpBytes = 4 << 20

// rationedLog is the log as raft reads it. Raft reads old entries for members that are behind on the goroutine that
// also sends heartbeats: a whole window for one acknowledgement, and an append for each answer to a heartbeat, of
// which a member that was suspended sends hundreds. So these reads are rationed. If raft gets no entries it sends
// an empty append or none, and goes on when the member next answers.
type rationedLog struct {
	disk

	// applied points to core.applied. Raft must get all later entries, since it applies them.
	applied *uint64
	// read counts the bytes of applied entries since the last flush.
	read int64
}

// Entries implements raft.Storage.
func (l *rationedLog) Entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	if lo > *l.applied {
		return l.disk.Entries(lo, hi, maxSize)
	}
	if l.read >= catchUpBytes {
		return nil, nil
	}
	entries, err := l.disk.Entries(lo, hi, maxSize)
	for _, e := range entries {
		l.read += entrySize(e)
	}
	return entries, err
}
