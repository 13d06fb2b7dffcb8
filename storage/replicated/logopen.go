package replicated

import (
	"bytes"
	"errors"
	"log/slog"
	"slices"

	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/journal"
)

// This file reads the log back from its files at startup.

// openLog opens the log of a replica whose state database is at the given position. The entries
// after that position must be intact. If an earlier entry is corrupt, openLog discards the log up
// to the corruption, because only lagging replicas would need that part. For the files that it skips,
// entryLog.check does that later.
func openLog(directory *journal.Directory, o logOptions, log *slog.Logger, position uint64) (*entryLog, error) {
	l, damage, err := readLog(directory, o, log, position)
	if err != nil {
		return nil, err
	}
	switch {
	case len(l.files) == 0 || l.base.index > position:
		return nil, errors.Join(damage, files.Corrupt(directory.Dir, 0, "the state database is at entry %d, but the log starts after entry %d", position, l.base.index))
	case l.last.index < position:
		return nil, errors.Join(damage, files.Corrupt(directory.Dir, 0, "the state database is at entry %d, but the log ends at entry %d", position, l.last.index))
	case damage != nil:
		l.reportDropped(damage)
	}
	return l, l.renew()
}

func (l *entryLog) reportDropped(damage error) {
	l.log.Error("dropped corrupt log entries that were already applied", slog.String("err", damage.Error()))
}

// readLog reads the log files. If readLog had to discard a corrupt file and all earlier files, the
// result named "damage" gives the reason.
func readLog(directory *journal.Directory, o logOptions, log *slog.Logger, position uint64) (l *entryLog, damage, err error) {
	l = &entryLog{o: o, directory: directory, log: log, applied: position}
	directory.DropSpare()
	all, err := directory.Files()
	if err != nil {
		return nil, nil, err
	}
	for i, f := range slices.Backward(all) {
		if f.Rewritten {
			all = all[i:]
			break
		}
	}
	for i, f := range all {
		until := uint64(0)
		if i+1 < len(all) {
			until = all[i+1].First
			if l.skip(f, all[i+1]) {
				continue
			}
		}
		err := l.replay(f, until)
		if errors.Is(err, files.ErrCorrupt) {
			damage = err
			l.reset(entryID{})
		} else if err != nil {
			return nil, nil, err
		}
	}
	// A save may have been interrupted between frames, so the stored commit index may refer to
	// entries that were never written.
	l.hard.commit = min(l.hard.commit, l.last.index)
	for _, e := range l.recent { // copy the data, so that the entries do not keep whole files in memory
		e.Data = bytes.Clone(e.Data)
	}
	return l, damage, nil
}

// skip registers a file without reading its entries, and reports whether that was possible. The entries must be
// applied, and have the same term as the entry before them, so that the first frames of two files describe them all.
func (l *entryLog) skip(f, next journal.File) bool {
	from, ok := l.entryBefore(f)
	if !ok || next.First <= f.First { // the next file may be a copy of this one
		return false
	}
	to, ok := l.entryBefore(next)
	if !ok || to.index > l.applied || to.index < from.index || to.term != from.term {
		return false
	}
	info, err := l.directory.FS.Stat(f.Path)
	if err != nil {
		return false
	}
	file := l.addFile(f, from)
	file.size = min(info.Size(), 2*l.o.fileBytes) // a reused file keeps the size of its longest use
	file.next = next.First
	file.skipped = true
	if len(l.terms) == 0 && to.index > from.index {
		l.terms = []entryID{{from.index + 1, to.term}}
	}
	l.last = to
	l.recent, l.recentSize = nil, 0
	return true
}

// entryBefore returns the entry that precedes a file. It leaves the report of any failure to replay.
func (l *entryLog) entryBefore(f journal.File) (_ entryID, ok bool) {
	content, err := l.directory.First(f, fileFrame)
	if err != nil {
		return entryID{}, false
	}
	frame, err := decodeLogFrame(content)
	return frame.last, err == nil && frame.begins
}

// replay reads one file. The argument named "until" is the first sequence number of the next file,
// or 0 for the last file.
func (l *entryLog) replay(f journal.File, until uint64) error {
	data, err := files.Read(l.directory.FS, f.Path, -1)
	if err != nil {
		return err
	}
	var file *logFile
	_, _, err = l.directory.Frames(f, data, until, func(seq uint64, off int64, content []byte) error {
		frame, err := decodeLogFrame(content)
		switch {
		case err != nil:
		case frame.begins != (file == nil):
			err = errLogFrame
		case frame.begins:
			file = l.addFile(f, frame.last)
		case len(frame.entries) > 0:
			err = l.add(frame.entries, file, off, seq)
			l.forget()
		}
		if err != nil {
			return files.Corrupt(f.Path, off, "frame %d: %v", seq, err)
		}
		l.hard = frame.hard
		file.size, file.next = off+journal.HeaderSize+int64(len(content)), seq+1
		return nil
	})
	if err == nil && until == 0 && file == nil { // a file is published together with its first frame
		return files.Corrupt(f.Path, journal.FirstFrame, "bad frame %d", f.First)
	}
	return err
}
