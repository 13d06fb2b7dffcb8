package salvage

import (
	"fmt"

	"github.com/quern-io/quern/internal/text/moment"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/journal"
	"github.com/quern-io/quern/storage/internal/payload"
)

// Log interprets the journal of one kind of store.
type Log interface {
	// Dir returns the subdirectory that has the files.
	Dir() string
	// Entries converts frames to entries, whose numbers are positions of the state database.
	Entries(frames journal.Remains) (journal.Remains, error)
	// Effects returns the changes that an entry makes after the given rows, as a payload.
	Effects(entry []byte, rows map[uint32]payload.Row) ([]byte, error)
}

// plainJournal is the Log of the embedded store, whose frames are payloads.
type plainJournal struct{}

func (plainJournal) Dir() string { return "journal" }

func (plainJournal) Entries(frames journal.Remains) (journal.Remains, error) { return frames, nil }

func (plainJournal) Effects(entry []byte, _ map[uint32]payload.Row) ([]byte, error) {
	return entry, nil
}

// gapCost is the consequence of lost entries.
const gapCost = "any record that they changed last is missing or has an older value"

// replay applies the entries after the position of the tables. The result whole is set if none is missing.
func (s *Source) replay(log Log, entries journal.Remains) (whole bool, err error) {
	whole = entries.Ends
	next := s.position + 1
	if entries.Base <= s.position {
		next = max(next, entries.First)
	}
	for _, e := range entries.Frames {
		if e.Seq < next {
			continue
		}
		since := ""
		if e.Seq > next {
			since = s.lastCommit()
		}
		content, err := log.Effects(e.Payload, s.rows)
		if err == nil {
			err = payload.Walk(content, &applier{Source: s, content: content})
		}
		if err != nil {
			return false, fmt.Errorf("entry %d of the %s: %w", e.Seq, log.Dir(), err)
		}
		switch {
		case e.Seq == next:
		case s.holed && next == s.position+1 && e.Seq == entries.First:
			s.lost("the damaged tables cannot confirm that they have the commits before entry %d of the %s: if not, %s", e.Seq, log.Dir(), gapCost)
		default:
			whole = false
			s.lost("entries %d to %d of the %s are lost, with commits between %s and %s: %s", next, e.Seq-1, log.Dir(), since, s.lastCommit(), gapCost)
		}
		next = e.Seq + 1
	}
	if !entries.Ends || next < entries.First {
		whole = false
		s.lost("commits after %s may be lost with the end of the %s: %s", s.lastCommit(), log.Dir(), gapCost)
	}
	return whole, nil
}

func (s *Source) lastCommit() string {
	if last := s.Time(); !last.IsZero() {
		return moment.Format(last)
	}
	return "the store's creation"
}

// applier implements payload.Visitor. It checks no epochs, because the entry that has raised one may be lost.
type applier struct {
	*Source

	content []byte
	shard   uint32
}

func (a *applier) Batch(shard uint32, epoch uint64, time int64, _ int) error {
	a.shard = shard
	if a.changes[shard] == nil {
		a.changes[shard] = make(map[string]storage.Record)
	}
	r := a.rows[shard]
	r.Epoch, r.Time = epoch, time
	return a.Row(shard, r)
}

func (a *applier) Record(offset int, key []byte) {
	_, value, deleted, _, _ := payload.DecodeRecord(a.content[offset:])
	a.changes[a.shard][string(key)] = storage.Record{Key: key, Value: value, Delete: deleted}
}

func (a *applier) Row(shard uint32, r payload.Row) error {
	a.rows[shard] = r
	return nil
}

func (*applier) End() {}
