package replicated

import (
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage/embedded/salvage"
	"github.com/quern-io/quern/storage/internal/journal"
	"github.com/quern-io/quern/storage/internal/payload"
)

// SalvageLog returns a reader for the log of a damaged replica. Like Recover, it also applies the last entries,
// which may never have been committed.
func SalvageLog() salvage.Log {
	l := &salvagedLog{}
	l.machine = newMachine(l, nil)
	return l
}

type salvagedLog struct {
	machine *machine
	rows    map[uint32]payload.Row
	// used has the highest epoch of a batch for each shard of the current entry. An owner uses an epoch only
	// after it was granted, so a batch stands in for a raise that is lost.
	used map[uint32]uint64
}

func (*salvagedLog) Identity() identity { return identity{shards: keyspace.MaxShards} }

func (l *salvagedLog) Row(shard uint32) payload.Row {
	r := l.rows[shard]
	r.Epoch = max(r.Epoch, l.used[shard])
	return r
}

func (*salvagedLog) Dir() string { return logDir }

func (*salvagedLog) Entries(frames journal.Remains) (journal.Remains, error) {
	var log journal.Remains
	keepThrough := func(index uint64) {
		for n := len(log.Frames); n > 0 && log.Frames[n-1].Seq > index; n-- {
			log.Frames = log.Frames[:n-1]
		}
	}
	next, hard := frames.First, hardState{}
	lastTerm := uint64(0) // of the last entry
	gap := false          // frames are lost, and no later entry shows which entries they had
	for _, f := range frames.Frames {
		frame, err := decodeLogFrame(f.Payload)
		if err != nil {
			return log, err
		}
		if f.Seq != next {
			gap = true
			// Only the leader of a later term can have replaced entries in the lost frames.
			if frame.hard.term != lastTerm {
				keepThrough(hard.commit)
			}
		}
		next, hard = f.Seq+1, frame.hard
		if !frame.begins && len(frame.entries) == 0 {
			continue
		}
		before := frame.last.index
		if !frame.begins {
			before, gap = frame.entries[0].GetIndex()-1, false
		}
		if log.First == 0 {
			log.First, log.Base = before+1, before
		}
		keepThrough(before)
		for _, e := range frame.entries {
			entry := journal.Frame{Seq: e.GetIndex()}
			if e.GetType() == raftpb.EntryNormal {
				entry.Payload = e.GetData()
			}
			log.Frames = append(log.Frames, entry)
			lastTerm = e.GetTerm()
		}
	}
	log.Ends = frames.Ends && !gap
	return log, nil
}

func (l *salvagedLog) Effects(entry []byte, rows map[uint32]payload.Row) (content []byte, err error) {
	l.rows, l.used = rows, make(map[uint32]uint64)
	h, body, err := cutHeader(entry)
	for err == nil && h.kind != kindRaise && len(body) > 0 { // the machine reports a malformed entry
		var b payload.Batch
		b, _, body, err = cutBatch(h.kind, body)
		l.used[b.Shard] = max(l.used[b.Shard], b.Epoch)
	}
	if _, err := l.machine.decide(&raftpb.Entry{Data: entry}); err != nil {
		return nil, err
	}
	for _, r := range l.machine.effects.rows {
		content = payload.AppendRowEntry(content, r.shard, &r.row)
	}
	for _, b := range l.machine.effects.batches {
		content = append(content, b.Entry...)
	}
	return content, nil
}
