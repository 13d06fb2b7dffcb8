package wire

import (
	"encoding/binary"
	"errors"
	"io"
	"math"
	"net"
	"syscall"
	"time"

	"github.com/quern-io/quern/failure"
)

const headerSize = 5

// reader splits incoming bytes into records. A reader holds a buffer only while there is data to
// read.
type reader struct {
	conn  net.Conn
	raw   syscall.RawConn // nil if the connection does not support non-blocking reads
	limit int
	heard time.Time // when data last arrived

	buf        *[]byte // nil while no data is buffered
	begin, end int     // the range of buf that reader.next has not returned yet
	need       int     // size of the record being read
	last       int     // size of the previous record, used to predict the size of the next record

	buffered func(bytes int) error // see ConnConfig.Buffered
	reported int                   // the last argument that buffered has accepted

	tryRead func(fd uintptr, p []byte) (int, error)
	// reader.try holds the method value reader.readNow, bound once to avoid allocations. The
	// fields n and err are the result of the last call to that method.
	try func(fd uintptr) bool
	n   int
	err error
}

// next returns the next record, which is valid until the following call. The method may be called
// again after a timeout.
func (r *reader) next() (kind byte, rest []byte, err error) {
	for {
		if ok, err := r.whole(); err != nil {
			return 0, nil, err
		} else if ok {
			record := (*r.buf)[r.begin : r.begin+r.need]
			r.begin += r.need
			r.last = r.need
			return record[0], record[headerSize:], nil
		}
		if err := r.fill(); err != nil {
			if errors.Is(err, io.EOF) && r.begin < r.end {
				err = io.ErrUnexpectedEOF
			}
			return 0, nil, err
		}
	}
}

// whole reports whether the buffer holds a complete record.
func (r *reader) whole() (bool, error) {
	if r.end-r.begin < headerSize {
		r.need = headerSize
		return false, nil
	}
	size := binary.BigEndian.Uint32((*r.buf)[r.begin+1:])
	if uint64(size) > uint64(min(r.limit, math.MaxInt32-headerSize)) {
		return false, failure.New(failure.Limit, "frame too large: %d bytes, limit %d", size, r.limit)
	}
	r.need = headerSize + int(size)
	return r.end-r.begin >= r.need, nil
}

// fill reads from the connection once.
func (r *reader) fill() error {
	r.arrange()
	if err := r.report(); err != nil {
		return err
	}
	err := r.read()
	if r.n > 0 {
		r.end += r.n
		r.heard = time.Now()
		return nil
	}
	if r.begin == r.end {
		r.drop()
	}
	return err
}

// report calls r.buffered if its argument has changed.
func (r *reader) report() error {
	size := 0
	if r.end > 0 && len(*r.buf) > minBuffer {
		size = len(*r.buf)
	}
	if size == r.reported || r.buffered == nil {
		return nil
	}
	if err := r.buffered(size); err != nil {
		r.drop()
		return err
	}
	r.reported = size
	return nil
}

// arrange makes room after the buffered data, by moving the data to the front or growing the
// buffer.
func (r *reader) arrange() {
	if r.buf == nil {
		return
	}
	if r.begin > 0 {
		copy(*r.buf, (*r.buf)[r.begin:r.end])
		r.begin, r.end = 0, r.end-r.begin
	}
	if r.end < len(*r.buf) {
		return
	}
	more := getBuffer(min(r.need, 2*len(*r.buf)))
	copy(*more, (*r.buf)[:r.end])
	putBuffer(r.buf)
	r.buf = more
}

func (r *reader) drop() {
	if r.buf != nil {
		putBuffer(r.buf)
		r.buf = nil
		r.begin = 0
		r.end = 0
	}
}

func (r *reader) borrow() {
	if r.buf == nil {
		r.buf = getBuffer(min(r.last, untimedChunk))
	}
}

// discard reads and drops data until the connection ends or its deadline passes.
func (r *reader) discard() {
	for err := error(nil); err == nil; err = r.fill() {
		r.begin = 0
		r.end = 0
		r.need = 0
	}
	r.drop()
}
