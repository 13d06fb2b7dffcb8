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
// to the corruption, because only lagging replicas would need that part.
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
		log.Error("dropped corrupt log entries that were already applied", slog.String("err", damage.Error()))
	}
	return l, l.renew()
}

// readLog reads all log files. If readLog had to discard a corrupt file and all earlier files, the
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
