package replicated

import "go.etcd.io/raft/v3/raftpb"

// catchUpBytes bounds how much of the applied log raft reads between two flushes.
const catchUpBytes = 4 << 20

// rationedLog is raft's view of the log. Raft reads old entries for lagging replicas on the
// goroutine that also sends heartbeats. One acknowledgement can trigger a whole window of reads,
// and every heartbeat response triggers an append; a replica that was suspended sends hundreds of
// such responses in a burst. Reads of old entries are therefore rationed. If raft gets no entries,
// it sends an empty append or none, and continues when the replica next responds.
type rationedLog struct {
	disk

	// applied points to core.applied. Entries after that index are never rationed, because raft must
	// read an entry before the entry can be applied.
	applied *uint64
	// read counts the bytes of applied entries that were read since the last flush.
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
	if len(entries) == 0 && err == nil { // the search has used up the ration
		l.read = catchUpBytes
	}
	for _, e := range entries {
		l.read += entrySize(e)
	}
	return entries, err
}
