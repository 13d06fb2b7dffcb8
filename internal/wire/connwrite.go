package wire

import (
	"encoding/binary"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// writeChunk is the number of bytes written under one deadline, so that a slow but steady reader
// is not disconnected because a record is large.
const writeChunk = 64 << 10

// untimedChunk is the chunk size if there is no write timeout. This size lets a client write a
// full frame with one system call.
const untimedChunk = 256 << 10

// writer sends records, one at a time.
type writer struct {
	conn    net.Conn
	timeout time.Duration // 0 means no timeout
	began   time.Time
	// moved is the time at which part of a frame was last written, in nanoseconds since w.began.
	moved atomic.Int64
	// ponging is true while a pong is waiting to be sent.
	ponging atomic.Bool

	mu sync.Mutex // guards the fields below
	// due is the connection's current write deadline. The deadline is extended only occasionally,
	// because setting a deadline costs as much as a short write.
	due    time.Time
	failed error
	ended  bool // the end record was sent, so nothing may follow
}

// record sends a record with payload b. It does not retain b.
func (w *writer) record(kind byte, b []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.failed != nil:
		return w.failed
	case w.ended:
		return net.ErrClosed
	}
	w.ended = kind == kindEnd
	size := writeChunk
	if w.timeout == 0 {
		size = untimedChunk
	}
	chunk := getBuffer(min(headerSize+len(b), size))
	(*chunk)[0] = kind
	binary.BigEndian.PutUint32((*chunk)[1:], uint32(len(b)))
	n := copy((*chunk)[headerSize:min(len(*chunk), size)], b)
	err := w.chunk((*chunk)[:headerSize+n])
	putBuffer(chunk)
	for ; err == nil && n < len(b); n += size {
		w.moved.Store(int64(time.Since(w.began)))
		err = w.chunk(b[n:min(n+size, len(b))])
	}
	if kind == kindFrame && err == nil {
		w.moved.Store(int64(time.Since(w.began)))
	}
	if err != nil {
		w.failed = fmt.Errorf("wire: send: %w", err)
		_ = w.conn.Close() // the record may be truncated, so nothing can follow it
	}
	return w.failed
}

// progress returns the time at which part of a frame was last written.
func (w *writer) progress() time.Time { return w.began.Add(time.Duration(w.moved.Load())) }

// chunk writes b, extending the deadline if necessary. w.mu must be held.
func (w *writer) chunk(b []byte) error {
	if w.timeout > 0 && time.Until(w.due) < w.timeout {
		w.due = time.Now().Add(w.timeout + w.timeout/2)
		if err := w.conn.SetWriteDeadline(w.due); err != nil {
			return err
		}
	}
	_, err := w.conn.Write(b)
	return err
}
