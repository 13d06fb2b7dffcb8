package replicated

import (
	"log/slog"
	"slices"
	"sort"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/storage/internal/journal"
)

// This file serves raft's reads: recent entries from memory, and older entries from the files.

// maxCursors is the number of concurrent readers of old files that continue without a search.
const maxCursors = 16

// lastIndex, firstIndex, term and entries implement the corresponding methods of raft.Storage.
func (l *entryLog) lastIndex() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last.index
}

func (l *entryLog) firstIndex() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.base.index + 1
}

func (l *entryLog) term(index uint64) (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case index < l.base.index:
		return 0, raft.ErrCompacted
	case index > l.last.index:
		return 0, raft.ErrUnavailable
	}
	return l.termOf(index), nil
}

// entries returns consecutive entries from lo, up to but not including hi. It may return fewer
// entries than requested, and none if it has not yet found an applied entry. The next call then searches on.
func (l *entryLog) entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	for {
		l.mu.Lock()
		if lo <= l.base.index || hi > l.last.index+1 {
			defer l.mu.Unlock()
			if lo <= l.base.index {
				return nil, raft.ErrCompacted
			}
			return nil, raft.ErrUnavailable
		}
		if len(l.recent) > 0 && l.recent[0].GetIndex() <= lo {
			defer l.mu.Unlock()
			first := l.recent[0].GetIndex()
			return limit(l.recent[lo-first:hi-first], maxSize), nil
		}
		r := l.find(lo, hi)
		l.mu.Unlock()
		found, err := r.read(l.directory, maxSize)
		if err == nil {
			l.moveCursor(r.mark, r.end)
			return found, nil
		}
		l.mu.Lock()
		moved := r.mark.file.Path != r.file.Path
		l.mu.Unlock()
		if !moved {
			l.log.Error("part of the log is corrupt; replicas that need that part will get a snapshot", slog.String("err", err.Error()))
			return nil, raft.ErrCompacted
		}
	}
}

func limit(entries []*raftpb.Entry, maxSize uint64) []*raftpb.Entry {
	size := uint64(0)
	for i, e := range entries {
		size += uint64(entrySize(e))
		if i > 0 && size > maxSize {
			return entries[:i:i]
		}
	}
	return slices.Clip(entries)
}

// search is a read of entries from one file.
type search struct {
	lo, hi uint64
	// The search begins at mark, and a later one can continue at end.
	mark, end mark
	file      journal.File
	// The fields terms and base distinguish a current entry from a replaced entry with the same
	// index.
	terms []entryID
	base  entryID
}

// find prepares a search. l.mu must be held.
func (l *entryLog) find(lo, hi uint64) search {
	i := sort.Search(len(l.marks), func(i int) bool { return l.marks[i].index > lo }) - 1
	for _, m := range l.marks[i:] {
		if m.file != l.marks[i].file {
			hi = min(hi, m.index)
			break
		}
	}
	from := l.marks[i]
	for _, c := range l.cursors {
		if c.file == from.file && c.index <= lo && c.off > from.off {
			from = c
		}
	}
	return search{lo: lo, hi: hi, mark: from, file: from.file.File, terms: slices.Clone(l.terms), base: l.base}
}

// moveCursor replaces the cursor at which a search has begun, or else the oldest one.
func (l *entryLog) moveCursor(from, to mark) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.Index(l.cursors, from); i >= 0 {
		l.cursors = slices.Delete(l.cursors, i, i+1)
	} else if len(l.cursors) == maxCursors {
		l.cursors = slices.Delete(l.cursors, 0, 1)
	}
	l.cursors = append(l.cursors, to)
}

// read returns as many entries from lo onward as maxSize allows, and at least one entry, unless it has to
// pass more than catchUpBytes first.
func (s *search) read(directory *journal.Directory, maxSize uint64) (found []*raftpb.Entry, err error) {
	r, err := directory.Read(s.file, s.mark.off, s.mark.seq)
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }()
	size := uint64(0)
	for {
		off, seq := r.Place()
		s.end = mark{index: s.lo + uint64(len(found)), file: s.mark.file, off: off, seq: seq}
		if len(found) == 0 && off-s.mark.off > catchUpBytes {
			return nil, nil
		}
		content, err := r.Next()
		if err != nil {
			return nil, err
		}
		frame, err := decodeLogFrame(content)
		if err != nil {
			return nil, err
		}
		for _, e := range frame.entries {
			next := s.lo + uint64(len(found))
			if e.GetIndex() != next || e.GetTerm() != termAmong(s.terms, s.base, next) {
				continue
			}
			size += uint64(entrySize(e))
			if len(found) > 0 && size > maxSize {
				return found, nil
			}
			if found = append(found, e); next+1 == s.hi {
				return found, nil
			}
		}
	}
}
