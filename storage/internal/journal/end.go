package journal

import (
	"bytes"
	"encoding/binary"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/storage/internal/files"
)

// This file records how far the journal was synced; see "The recorded end" in doc.go.

const (
	// EndFile is the name of the file that holds the recorded End.
	EndFile = "END"

	endTemp = "END.tmp"
	endSize = 32

	// The end is written after endFrames frames, and at most endDelay after any frame. A write for each
	// frame would add a third system call to the two that a commit needs.
	endFrames = 8
	endDelay  = 100 * time.Millisecond
)

// End is a point up to which a journal was durable.
type End struct {
	// Number and Salt identify a file, as in its Header.
	Number, Salt uint64
	// Next is the sequence number after that file's last synced frame.
	Next uint64
}

func (e End) encode(cluster [16]byte) []byte {
	b := make([]byte, 0, endSize+len(cluster))
	b = binary.LittleEndian.AppendUint64(b, e.Number)
	b = binary.LittleEndian.AppendUint64(b, e.Salt)
	b = binary.LittleEndian.AppendUint64(b, e.Next)
	sum := xxhash.Sum64(append(b, cluster[:]...))
	return binary.LittleEndian.AppendUint64(b, sum)
}

// Reached returns the recorded end. The journal may have gone further. The result ok is false if there is
// no intact record, which is not damage: earlier releases write none, and a power failure may tear it.
func (f *Directory) Reached() (end End, ok bool) {
	b, err := files.Read(f.FS, f.path(EndFile), endSize)
	if err != nil || len(b) < endSize {
		return End{}, false
	}
	end.Number = binary.LittleEndian.Uint64(b)
	end.Salt = binary.LittleEndian.Uint64(b[8:])
	end.Next = binary.LittleEndian.Uint64(b[16:])
	if !bytes.Equal(b, end.encode(f.Cluster)) {
		return End{}, false
	}
	return end, true
}

// checkReached returns ErrCorrupt if the journal once went beyond the last intact frame of its last file.
// That frame is followed by the given sequence number and offset.
func (f *Directory) checkReached(last File, next uint64, off int64) error {
	switch end, ok := f.Reached(); {
	case !ok:
		return nil
	case end.Number > last.Number:
		return files.Corrupt(f.path(FileName(end.Number)), 0, "the file is missing, but it had been synced up to frame %d", end.Next-1)
	case end.Salt == last.Salt && end.Next > next:
		return files.Corrupt(last.Path, off, "the file has lost its end: its last intact frame is %d, but it had been synced up to frame %d", next-1, end.Next-1)
	}
	return nil
}

// An endWriter keeps EndFile up to date. Its failures never fail a commit, because an older record
// is still true. The next write makes up for them.
type endWriter struct {
	directory *Directory

	// busy is a lock that is acquired by sending a value, because a goroutine that waits for a mutex stops
	// the clock of a simulation. It guards the remaining fields.
	busy chan struct{}
	end  End
	// behind counts the changes of end since the last write.
	//
	// Invariant: if it is positive, timer is not nil, and will cause a write.
	behind int
	timer  *time.Timer
	file   vfs.File // nil until the first write
}

func newEndWriter(directory *Directory) *endWriter {
	return &endWriter{directory: directory, busy: make(chan struct{}, 1)}
}

// create durably replaces the file, and must precede the other methods. Later writes then allocate no block,
// in which a power failure could expose the record of a deleted journal.
func (w *endWriter) create(end End) {
	d := w.directory
	_ = atomicfile.Write(d.FS, d.path(EndFile), d.path(endTemp), bytes.NewReader(end.encode(d.Cluster)))
}

// advance arranges for a new end to be written. The journal must be durable up to that end.
func (w *endWriter) advance(end End) {
	w.busy <- struct{}{}
	defer func() { <-w.busy }()
	w.end = end
	w.behind++
	if w.behind == endFrames {
		w.write()
	} else if w.timer == nil {
		w.timer = time.AfterFunc(endDelay, w.expire)
	}
}

func (w *endWriter) expire() {
	w.busy <- struct{}{}
	defer func() { <-w.busy }()
	w.timer = nil
	w.write()
}

// write writes the end, unless it is unchanged. w.busy must be held.
func (w *endWriter) write() {
	if w.behind == 0 {
		return
	}
	w.behind = 0
	if w.file == nil {
		file, err := w.directory.FS.OpenReadWrite(w.directory.path(EndFile), vfs.WriteCategoryUnspecified)
		if err != nil {
			return
		}
		w.file = file
	}
	_, _ = w.file.WriteAt(w.end.encode(w.directory.Cluster), 0)
}

// close writes the final end. Nothing is written after it has returned.
func (w *endWriter) close() {
	w.busy <- struct{}{}
	defer func() { <-w.busy }()
	w.write()
	if w.timer != nil {
		w.timer.Stop()
	}
	if w.file != nil {
		_ = w.file.Close()
		w.file = nil
	}
}
