package journal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/quern-io/quern/storage/internal/files"
)

// Frame is an intact frame.
type Frame struct {
	Seq     uint64
	Payload []byte
}

// Remains are the readable parts of a journal.
type Remains struct {
	// First is the number with which the journal begins, or 0 if nothing is known of it. The journal builds on a
	// state database at the position Base.
	First, Base uint64
	// Frames are in ascending order. A missing number is a lost frame.
	Frames []Frame
	// Ends is set if a start would take the last of the frames for the journal's end, and EndFile confirms that.
	Ends bool
}

// Salvage reads every intact frame, also those that follow damage, which it passes to report. It changes no
// file. If f.Cluster is zero, it is set from the first intact header. Salvage returns ErrNewer, or a file system
// error that is not damage.
func (f *Directory) Salvage(report func(error)) (Remains, error) {
	numbers, err := f.numbers()
	if err != nil && !files.IsNotExist(err) && !errors.Is(files.Unreadable(err), files.ErrCorrupt) {
		return Remains{}, err
	}
	s := salvager{Directory: f, report: report}
	for _, number := range numbers {
		if err := s.file(number); err != nil {
			return Remains{}, err
		}
	}
	if len(numbers) == 0 {
		report(files.Corrupt(f.Dir, 0, "the journal is missing"))
	} else if err := f.checkReached(s.last, s.next, s.off); err != nil {
		report(err)
	} else if end, ok := f.Reached(); ok {
		s.found.Ends = end.Number == s.last.Number && end.Salt == s.last.Salt && !s.ragged
	}
	return s.found, nil
}

type salvager struct {
	*Directory

	found  Remains
	report func(error)
	// last is the file that was read last, and next and off follow its last intact frame. If ragged is set,
	// there are signs of another frame.
	last   File
	next   uint64
	off    int64
	ragged bool
}

func (s *salvager) file(number uint64) error {
	path := s.path(FileName(number))
	data, unreadable, err := files.Salvage(s.FS, path)
	if err != nil && !errors.Is(files.Unreadable(err), files.ErrCorrupt) {
		return err
	}
	if unreadable > 0 {
		s.report(fmt.Errorf("%w: %s has %d unreadable bytes", files.ErrCorrupt, path, unreadable))
	}
	if h, _, ok := decodeHeader(data); ok && s.Cluster == [16]byte{} {
		s.Cluster = h.Cluster
	}
	h, err := s.header(path, number)
	switch {
	case err == nil:
		s.begin(h)
	case errors.Is(err, files.ErrCorrupt):
		s.report(err)
		h = Header{Number: number, Salt: s.saltOf(number, data)}
	default:
		return err
	}
	s.last = File{Path: path, Header: h}
	s.frames(data)
	return nil
}

// saltOf returns the likely salt of a file whose header is unusable. With a wrong salt, no frame is intact.
func (s *salvager) saltOf(number uint64, data []byte) uint64 {
	if end, ok := s.Reached(); ok && end.Number == number {
		return end.Salt
	}
	if _, _, foreign := decodeHeader(data); foreign || len(data) < FirstFrame {
		return 0
	}
	return binary.LittleEndian.Uint64(data[56:])
}

// begin drops the frames that a file replaces.
func (s *salvager) begin(h Header) {
	switch {
	case h.Rewritten:
		s.found = Remains{First: h.First, Base: h.Base}
	case s.found.First == 0:
		s.found = Remains{First: h.First, Base: h.First - 1}
	default:
		s.found.Frames = slices.DeleteFunc(s.found.Frames, func(f Frame) bool { return f.Seq >= h.First })
	}
}

// frames adds the intact frames of s.last.
func (s *salvager) frames(data []byte) {
	s.next, s.off = max(s.last.First, 1), FirstFrame
	s.ragged = false
	for at := min(FirstFrame, len(data)); ; {
		skipped := laterFrame(data[at:], s.next-1, s.last.Salt)
		if skipped < 0 {
			return
		}
		at += skipped
		seq, _, _ := frameHeader(data[at:], s.last.Salt)
		payload, ok := nextFrame(data[at:], seq, s.last.Salt)
		at += HeaderSize + len(payload)
		s.ragged = !ok
		switch {
		case !ok:
			continue
		case s.last.First == 0: // the header is lost
			s.last.First = seq
			s.begin(s.last.Header)
		case seq > s.next:
			s.report(files.Corrupt(s.last.Path, s.off, "bad frames from %d to %d", s.next, seq-1))
		}
		s.found.Frames = append(s.found.Frames, Frame{seq, payload})
		s.next, s.off = seq+1, int64(at)
	}
}
