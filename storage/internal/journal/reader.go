package journal

import (
	"bufio"
	"errors"
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/internal/files"
)

// Reader reads frames that are known to be complete, such as frames that have been synced.
type Reader struct {
	file File
	in   vfs.File
	buf  *bufio.Reader
	off  int64
	seq  uint64
}

// Read returns a Reader that starts at the frame with the given offset and sequence number.
func (f *Directory) Read(file File, off int64, seq uint64) (*Reader, error) {
	in, err := f.FS.Open(file.Path)
	if err != nil {
		return nil, files.Unreadable(err)
	}
	section := io.NewSectionReader(in, off, 1<<62)
	return &Reader{file: file, in: in, buf: bufio.NewReaderSize(section, 16<<10), off: off, seq: seq}, nil
}

// First returns the payload of a file's first frame, and reads no more than a payload of the given size needs. It
// returns ErrCorrupt if the frame is larger or is not intact.
func (f *Directory) First(file File, size int64) ([]byte, error) {
	data, err := files.Read(f.FS, file.Path, FirstFrame+HeaderSize+size)
	if err != nil {
		return nil, err
	}
	payload, ok := nextFrame(data[min(FirstFrame, len(data)):], file.First, file.Salt)
	if !ok {
		return nil, files.Corrupt(file.Path, FirstFrame, "bad frame %d", file.First)
	}
	return payload, nil
}

// Place returns the offset and the sequence number of the next frame.
func (r *Reader) Place() (off int64, seq uint64) { return r.off, r.seq }

// Next returns the payload of the next frame, which the caller may keep. It returns ErrCorrupt if
// the frame is not intact.
func (r *Reader) Next() ([]byte, error) {
	var header [HeaderSize]byte
	if _, err := io.ReadFull(r.buf, header[:]); err != nil {
		return nil, r.failed(err)
	}
	seq, length, ok := frameHeader(header[:], r.file.Salt)
	if !ok || seq != r.seq {
		return nil, files.Corrupt(r.file.Path, r.off, "bad frame %d", r.seq)
	}
	frame := make([]byte, HeaderSize+length)
	copy(frame, header[:])
	if _, err := io.ReadFull(r.buf, frame[HeaderSize:]); err != nil {
		return nil, r.failed(err)
	}
	payload, ok := nextFrame(frame, seq, r.file.Salt)
	if !ok {
		return nil, files.Corrupt(r.file.Path, r.off, "bad frame %d", seq)
	}
	r.off += int64(len(frame))
	r.seq++
	return payload, nil
}

func (r *Reader) failed(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return files.Corrupt(r.file.Path, r.off, "the file ends before frame %d", r.seq)
	}
	return files.Unreadable(err)
}

// Close closes the file.
func (r *Reader) Close() error { return r.in.Close() }
