package replicated

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/observe/invariants"
	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/journal"
)

// logOptions are the size limits of a log.
type logOptions struct {
	// fileBytes is the size at which a new file is started. growBytes is how much zero-filled
	// space is added to a file at a time.
	fileBytes, growBytes int64
	// keepBytes is how much of the log is kept for lagging replicas. Unless fixed is set, more is kept for a
	// replica that needs it.
	keepBytes int64
	fixed     bool
	// recentBytes is how much of the log is cached in memory, in addition to the entries that have
	// not been applied.
	recentBytes int64
}

const (
	// frameBytes limits the total size of the entries in one frame, unless a single entry is
	// larger.
	frameBytes = 16 << 20
	// markBytes is the minimum distance between two marks in a file.
	markBytes = 64 << 10
	// markedFiles is the number of recent files that keep all their marks. Older ones keep only their first mark,
	// so that a long log takes little memory.
	markedFiles = 16
	// keptBuffer is the size of the largest buffer that is reused for the next save.
	keptBuffer = 4 << 20
)

// entryLog is the raft log, stored in journal files. Each save is a frame, which is synced before
// the next frame is written. Recent and unapplied entries are kept in memory. Older entries are
// read from the files, using a sparse index of marks to find the frame to start at.
//
// After a failed write or sync, the next save first copies the last file. Reads of that file still
// succeed, and may come from the page cache, so it is unknown how much of the file is on disk. For the same
// reason, the last file is also copied at every start.
type entryLog struct {
	o         logOptions
	directory *journal.Directory
	log       *slog.Logger

	// journal and buf are guarded by dirDisk.saving. journal is nil after a failure.
	journal *journal.Journal
	buf     []byte

	// held is the argument of disk.Hold, and needed is the argument of disk.Need.
	held, needed atomic.Uint64

	mu sync.Mutex
	// hard is the latest hard state. That state has been saved, or will be saved with the next entries.
	hard hardState
	// base is the last entry that has been dropped, and the field "last" is the last entry in the log.
	//
	// Invariant: base <= last, and the entries up to base are durable in the state database. A restart can
	// therefore continue from the state database with the entries that remain.
	base, last entryID
	// terms holds the first entry of each term after base, in order.
	//
	// Invariant: the terms never decrease; see "Each proposal is applied once" in doc.go.
	terms []entryID
	files []*logFile
	marks []mark
	// cursors are the places at which the latest reads of files have ended, oldest first.
	cursors []mark
	// recent holds the most recent entries, and recentSize is their total size.
	//
	// Invariant: it is a suffix of the log that includes every entry after applied, so applying an entry
	// never needs a read from a file.
	recent     []*raftpb.Entry
	recentSize int64
	// Invariant: no save replaces an entry up to applied, because those entries are committed.
	applied uint64
	// pinned lists the indexes of open snapshots; the entries after those indexes are kept.
	pinned []uint64
	// If keeps is set, the entries after kept are kept too; see Store.KeepLog.
	kept  uint64
	keeps bool
}

// logFile is one file of the log. Its field named "last" identifies the entry that precedes the
// file's first entry.
type logFile struct {
	journal.File

	last entryID
	// The fields size and next are the offset and the sequence number that follow the last synced
	// frame.
	size int64
	next uint64
	// skipped is set if the start has not read the file. Its size is then an estimate.
	skipped bool
}

// A mark records that all entries from index onward are in this frame or later frames.
type mark struct {
	index uint64
	file  *logFile
	off   int64
	seq   uint64
}

// newLog creates a log that starts after the given entry, replacing all existing files.
func newLog(directory *journal.Directory, o logOptions, log *slog.Logger, hard hardState, after entryID) (*entryLog, error) {
	l := &entryLog{o: o, directory: directory, log: log}
	return l, l.begin(hard, after)
}

// begin replaces the log with an empty log that starts after the given entry.
func (l *entryLog) begin(hard hardState, after entryID) error {
	h := journal.Header{Rewritten: true, Number: 1, First: 1}
	l.mu.Lock()
	if n := len(l.files); n > 0 {
		h.Number = l.files[n-1].Number + 1
	}
	l.mu.Unlock()
	l.fail()
	next, err := l.directory.Begin(h, l.o.growBytes)
	if err != nil {
		return err
	}
	frame := appendFileFrame(make([]byte, journal.HeaderSize), hard, after)
	if err := next.Write(frame); err != nil {
		return errors.Join(err, next.Close())
	}
	if err := next.Publish(); err != nil {
		return errors.Join(err, next.Close())
	}
	l.journal = next
	l.directory.Drop(h.Number)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hard, l.applied = hard, after.index
	l.reset(after)
	l.addFile(next.File(), after)
	return nil
}

// restart is like begin, for an entry that is known to be committed. The new log keeps the term
// and the vote.
func (l *entryLog) restart(after entryID) error {
	l.mu.Lock()
	hard := l.hard
	l.mu.Unlock()
	hard.commit = max(hard.commit, after.index)
	return l.begin(hard, after)
}

// reset forgets all entries. l.mu must be held.
func (l *entryLog) reset(after entryID) {
	l.base, l.last = after, after
	l.terms = nil
	l.files = nil
	l.marks, l.cursors = nil, nil
	l.recent, l.recentSize = nil, 0
}

// addFile registers a file that starts after the given entry, which becomes the log's last entry.
// l.mu must be held.
func (l *entryLog) addFile(f journal.File, after entryID) *logFile {
	if after.index < l.base.index || after.index > l.last.index {
		l.reset(after)
	}
	l.truncate(after)
	file := &logFile{File: f, last: after, size: journal.FirstFrame + journal.HeaderSize + fileFrame, next: f.First + 1}
	l.files = append(l.files, file)
	l.marks = append(l.marks, mark{index: after.index + 1, file: file, off: journal.FirstFrame, seq: f.First})
	return file
}

// truncate forgets the entries after the given entry. l.mu must be held.
func (l *entryLog) truncate(last entryID) {
	for n := len(l.terms); n > 0 && l.terms[n-1].index > last.index; n-- {
		l.terms = l.terms[:n-1]
	}
	for n := len(l.marks); n > 0 && l.marks[n-1].index > last.index+1; n-- {
		l.marks = l.marks[:n-1]
	}
	for n := len(l.recent); n > 0 && l.recent[n-1].GetIndex() > last.index; n-- {
		l.recentSize -= entrySize(l.recent[n-1])
		l.recent = slices.Clip(l.recent[:n-1]) // Clip keeps later appends from overwriting slices given to raft
	}
	l.last = last
}

func entrySize(e *raftpb.Entry) int64 { return int64(len(e.GetData())) + entryOverhead }

// add registers the entries stored in the frame at the given offset. l.mu must be held.
func (l *entryLog) add(entries []*raftpb.Entry, file *logFile, off int64, seq uint64) error {
	first := entries[0].GetIndex()
	if first <= l.base.index || first > l.last.index+1 {
		return fmt.Errorf("entry %d does not fit a log with base index %d and last index %d", first, l.base.index, l.last.index)
	}
	if first <= l.last.index {
		l.truncate(entryID{first - 1, l.termOf(first - 1)})
	}
	if n := len(l.marks); n == 0 || l.marks[n-1].file != file || off-l.marks[n-1].off >= markBytes {
		l.marks = append(l.marks, mark{first, file, off, seq})
	}
	for _, e := range entries {
		if e.GetTerm() != l.last.term || len(l.terms) == 0 {
			l.terms = append(l.terms, entryID{e.GetIndex(), e.GetTerm()})
		}
		l.last = entryID{e.GetIndex(), e.GetTerm()}
		l.recentSize += entrySize(e)
	}
	l.recent = append(l.recent, entries...)
	return nil
}

// termOf returns the term of an entry between l.base and l.last. l.mu must be held.
func (l *entryLog) termOf(index uint64) uint64 { return termAmong(l.terms, l.base, index) }

func termAmong(terms []entryID, base entryID, index uint64) uint64 {
	for _, t := range slices.Backward(terms) {
		if t.index <= index {
			return t.term
		}
	}
	return base.term
}

// forget drops applied entries from memory if the cache is too large. Dropping requires copying
// the remaining entries, so forget does nothing until a quarter of the cached entries have been
// applied. That threshold matters right after a start, when no entries have been applied. l.mu
// must be held.
func (l *entryLog) forget() {
	if l.recentSize <= l.o.recentBytes || l.recent[len(l.recent)/4].GetIndex() > l.applied {
		return
	}
	n := 0
	for n < len(l.recent) && l.recent[n].GetIndex() <= l.applied && l.recentSize > l.o.recentBytes/2 {
		l.recentSize -= entrySize(l.recent[n])
		n++
	}
	if n > 0 {
		l.recent = slices.Clone(l.recent[n:])
	}
}

// setApplied records that raft considers the entries up to index applied. Later entries are never
// dropped.
func (l *entryLog) setApplied(index uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.applied = index
	l.forget()
}

// save implements disk.Save. It writes no frame if only the commit index has changed, because raft
// can learn the commit index again after a restart.
func (l *entryLog) save(hard hardState, entries []*raftpb.Entry, sync bool) error {
	l.mu.Lock()
	last := l.last
	idle := len(entries) == 0 && !sync && hard.term == l.hard.term && hard.vote == l.hard.vote
	if idle {
		l.hard = hard
	}
	l.mu.Unlock()
	if idle {
		return nil
	}
	if err := l.ready(hard, last, entries, false); err != nil {
		return err
	}
	for {
		n, size := 0, 0
		for n < len(entries) && (n == 0 || size+len(entries[n].GetData()) <= frameBytes) {
			size += len(entries[n].GetData()) + entryOverhead
			n++
		}
		if err := l.write(hard, entries[:n], size); err != nil {
			return err
		}
		if entries = entries[n:]; len(entries) == 0 {
			return nil
		}
	}
}

// ready ensures that there is a file to write to. After a failure, the method copies the last file.
// The method starts a new file if it is forced to, if the current file is large enough, or if the new
// entries replace entries in an earlier file.
func (l *entryLog) ready(hard hardState, last entryID, entries []*raftpb.Entry, force bool) error {
	if l.journal == nil {
		if err := l.renew(); err != nil {
			return fmt.Errorf("log: %w", err)
		}
	}
	l.mu.Lock()
	file := l.files[len(l.files)-1]
	force = force || (len(entries) > 0 && entries[0].GetIndex() <= file.last.index)
	if len(entries) > 0 && entries[0].GetIndex() <= last.index {
		last = entryID{entries[0].GetIndex() - 1, l.termOf(entries[0].GetIndex() - 1)}
	}
	l.mu.Unlock()
	if !force && l.journal.Offset() < l.o.fileBytes {
		return nil
	}
	err := l.journal.Rotate(appendFileFrame(make([]byte, journal.HeaderSize), hard, last))
	if err != nil {
		if errors.Is(err, journal.ErrHalfRotated) {
			l.fail()
		} else if !force {
			return nil // keep using the current file
		}
		return fmt.Errorf("log: %w", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.addFile(l.journal.File(), last)
	if n := len(l.files) - markedFiles; n > 0 {
		oldest := l.files[n].Number
		l.marks = slices.DeleteFunc(l.marks, func(m mark) bool { return m.file.Number < oldest && m.off > journal.FirstFrame })
	}
	return nil
}

func (l *entryLog) write(hard hardState, entries []*raftpb.Entry, size int) error {
	if need := journal.HeaderSize + hardSize + 8 + size; cap(l.buf) < need {
		l.buf = make([]byte, 0, need)
	}
	frame := appendSaveFrame(l.buf[:journal.HeaderSize], hard, entries)
	if cap(l.buf) > keptBuffer {
		l.buf = nil
	}
	off, seq := l.journal.Offset(), l.journal.Next()
	err := l.journal.Write(frame)
	if errors.Is(err, journal.ErrGrow) {
		return fmt.Errorf("log: %w", err)
	}
	if err == nil {
		err = l.journal.Sync()
	}
	if err != nil {
		l.fail()
		return fmt.Errorf("log: %w", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hard = hard
	file := l.files[len(l.files)-1]
	file.size, file.next = l.journal.Offset(), l.journal.Next()
	if len(entries) == 0 {
		return nil
	}
	if invariants.Enabled {
		require(entries[0].GetIndex() > l.applied, "entryLog.applied")
		defer l.checkInvariants()
	}
	defer l.forget()
	return l.add(entries, file, off, seq)
}

// fail abandons the current file. The file's contents are copied before anything else is written.
func (l *entryLog) fail() {
	if l.journal != nil {
		_ = l.journal.Close()
		l.journal = nil
	}
}

// renew copies the synced part of the last file to a new file, and continues writing to the new
// file.
func (l *entryLog) renew() error {
	l.mu.Lock()
	old := l.files[len(l.files)-1]
	l.mu.Unlock()
	data, err := files.Read(l.directory.FS, old.Path, -1)
	if err != nil {
		return err
	}
	h := old.Header
	h.Number++
	next, err := l.directory.Begin(h, l.o.growBytes)
	if err != nil {
		return err
	}
	_, _, err = l.directory.Frames(old.File, data, old.next, func(_ uint64, off int64, content []byte) error {
		frame := data[off : off+journal.HeaderSize+int64(len(content))]
		return next.Write(frame)
	})
	if err == nil {
		err = next.Publish()
	}
	if err != nil {
		return errors.Join(err, next.Close())
	}
	l.journal = next
	path := old.Path
	l.mu.Lock()
	old.File = next.File()
	l.mu.Unlock()
	// If the removal fails, the file is never read again, and a later call to drop deletes the
	// file.
	_ = l.directory.FS.Remove(path)
	return nil
}

// pin keeps the entries after index until unpin is called, within retention.forReplica.
func (l *entryLog) pin(index uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pinned = append(l.pinned, index)
}

func (l *entryLog) unpin(index uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.Index(l.pinned, index); i >= 0 {
		l.pinned = slices.Delete(l.pinned, i, i+1)
	}
}

// bytes returns the size of the log.
func (l *entryLog) bytes() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.bytesAfter(0)
}

// bytesAfter returns the size of the files that have the entries after index. l.mu must be held.
func (l *entryLog) bytesAfter(index uint64) (total int64) {
	for _, f := range slices.Backward(l.files) {
		total += f.size
		if f.last.index < index {
			break
		}
	}
	return total
}

// drop deletes the oldest files until the log's size is within the given limits.
// The method deletes only files whose entries are durable in the state database. The argument
// "flushed" is the index of the last such entry.
func (l *entryLog) drop(flushed uint64, keep retention) {
	if first := l.cut(flushed, keep); first > 0 {
		l.directory.Drop(first)
	}
}

// cut forgets the files that entryLog.drop should delete. The result is the number of the first
// remaining file, or 0 if there is nothing to delete.
func (l *entryLog) cut(flushed uint64, keep retention) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	flushed = min(flushed, l.applied)
	for _, index := range append(l.pinned, l.held.Load()) {
		// A replica has no use for the rest of the log once an entry is missing.
		if index > 0 && index >= l.base.index && l.bytesAfter(index) <= keep.forReplica {
			flushed = min(flushed, index)
		}
	}
	if l.keeps && l.bytesAfter(l.kept) <= keep.forReader {
		flushed = min(flushed, l.kept)
	}
	total := l.bytesAfter(0)
	needed := l.needed.Load()
	n := 0
	for ; n+1 < len(l.files) && l.files[n+1].last.index <= flushed && total > keep.always; n++ {
		if needed > 0 && needed <= l.files[n+1].last.index && total <= keep.forLaggard {
			break
		}
		total -= l.files[n].size
	}
	return l.cutFiles(n)
}

// cutFiles is like cut, for the n oldest files. l.mu must be held.
func (l *entryLog) cutFiles(n int) uint64 {
	if n == 0 {
		return 0
	}
	l.files = slices.Clone(l.files[n:])
	if index := l.files[0].last.index; index > l.base.index {
		l.base = entryID{index, l.termOf(index)}
	}
	l.marks = slices.DeleteFunc(l.marks, func(m mark) bool { return m.file.Number < l.files[0].Number })
	for len(l.terms) > 1 && l.terms[1].index <= l.base.index {
		l.terms = l.terms[1:]
	}
	return l.files[0].Number
}
