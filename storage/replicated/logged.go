package replicated

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// The store's log is the applied part of the raft log, and the number of an entry is its index. That log
// also has batches that were fenced. A position therefore carries the shards' epochs, with which any
// replica reaches the same verdicts again.

var _ storage.Logged = (*Store)(nil)

// readBytes is the size of the entries that ReadLog fetches at a time.
const readBytes = 1 << 20

// place is the decoded form of a storage.Position. Its note is the entry's term, followed by the
// difference between each shard's epoch and that of the shard before it, all as varints.
type place struct {
	entryID

	epochs []uint64
}

func (p *place) position() storage.Position {
	note := binary.AppendUvarint(nil, p.term)
	previous := uint64(0)
	for _, epoch := range p.epochs {
		note = binary.AppendVarint(note, int64(epoch-previous))
		previous = epoch
	}
	return storage.Position{Number: p.index, Note: note}
}

func placeOf(from storage.Position, shards uint32) (p place, ok bool) {
	term, n := binary.Uvarint(from.Note)
	if n <= 0 {
		return p, false
	}
	p.entryID = entryID{index: from.Number, term: term}
	epoch := uint64(0)
	for rest := from.Note[n:]; len(rest) > 0; rest = rest[n:] {
		var difference int64
		difference, n = binary.Varint(rest)
		if n <= 0 {
			return p, false
		}
		epoch += uint64(difference)
		p.epochs = append(p.epochs, epoch)
	}
	return p, len(p.epochs) == int(shards)
}

// earlier is a disk whose rows have the epochs of an earlier place.
type earlier struct {
	disk

	epochs []uint64
}

// Row implements disk. An incarnation never decides whether an epoch changes.
func (e earlier) Row(shard uint32) payload.Row { return payload.Row{Epoch: e.epochs[shard]} }

// LogEnd implements storage.Logged. It returns ErrNoMajority, ErrClosed or the context's error.
func (s *Store) LogEnd(ctx context.Context) (storage.Position, error) {
	bounded, end, err := s.begin(ctx)
	if err != nil {
		return storage.Position{}, err
	}
	defer end()
	d, ok := s.disk.(*dirDisk)
	if !ok {
		return storage.Position{}, errors.ErrUnsupported
	}
	if err := s.group.barrier(bounded); err != nil {
		return storage.Position{}, err
	}
	d.applying.Lock()
	defer d.applying.Unlock()
	at := place{entryID: d.applied, epochs: make([]uint64, len(d.rows))}
	for shard := range d.rows {
		at.epochs[shard] = d.rows[shard].Epoch
	}
	return at.position(), nil
}

// ReadLog implements storage.Logged. It needs no other replica, and so returns storage.ErrLogGap for a
// position that this replica has not reached; LogEnd catches up. It also returns ErrClosed.
func (s *Store) ReadLog(ctx context.Context, from storage.Position, yield func(uint64, []byte) bool) (storage.Position, error) {
	_, end, err := s.begin(ctx)
	if err != nil {
		return from, err
	}
	defer end()
	applied := s.disk.Applied()
	at, ok := placeOf(from, s.info.Shards)
	term, err := s.disk.Term(from.Number)
	if !ok || from.Number > applied || err != nil || term != at.term {
		return from, fmt.Errorf("%w: this replica does not have entry %d", storage.ErrLogGap, from.Number)
	}
	err = at.read(s.disk, applied, yield)
	if errors.Is(err, raft.ErrCompacted) {
		err = fmt.Errorf("%w: this replica no longer has entry %d", storage.ErrLogGap, at.index+1)
	}
	return at.position(), err
}

// read advances p up to the entry with the index last, or until yield returns false.
func (p *place) read(d disk, last uint64, yield func(uint64, []byte) bool) error {
	m := newMachine(earlier{d, p.epochs}, func(*raftpb.ConfChangeV2) *raftpb.ConfState { return &raftpb.ConfState{} })
	var batches []byte
	for p.index < last {
		entries, err := d.Entries(p.index+1, last+1, readBytes)
		if err != nil {
			return err
		}
		for _, e := range entries {
			if _, err := m.decide(e); err != nil {
				return err
			}
			p.entryID = entryID{e.GetIndex(), e.GetTerm()}
			for _, r := range m.effects.rows {
				p.epochs[r.shard] = r.row.Epoch
			}
			batches = batches[:0]
			for i := range m.effects.batches {
				batches = append(batches, m.effects.batches[i].Entry...)
			}
			if len(batches) > 0 && !yield(p.index, batches) {
				return nil
			}
		}
	}
	return nil
}

// KeepLog implements storage.Logged. For the limit, see dirDisk.trimLog.
func (s *Store) KeepLog(after uint64) {
	if d, ok := s.disk.(*dirDisk); ok {
		d.log.mu.Lock()
		defer d.log.mu.Unlock()
		d.log.kept, d.log.keeps = after, true
	}
}

// unneeded returns the highest index up to the given one that the reader of the log no longer needs.
func (l *entryLog) unneeded(index uint64) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.keeps {
		return min(index, l.kept)
	}
	return index
}

// awaitReader waits until the reader of the log, if there is one, no longer needs the entries up to an index.
func (d *dirDisk) awaitReader(ctx context.Context, index uint64) error {
	for began := time.Now(); d.log.unneeded(index) < index; {
		if time.Since(began) > storage.KeptPatience {
			return storage.ErrLogKept
		}
		if !d.pause(ctx) {
			return cmp.Or(ctx.Err(), ErrClosed)
		}
	}
	return nil
}
