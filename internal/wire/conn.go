package wire

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
)

// The kinds of records.
const (
	kindFrame = 1
	kindEnd   = 2
	kindPing  = 3
	kindPong  = 4
)

// lingerTime limits how long Conn.End waits for the peer to read the end of the stream. End has to
// wait because closing a connection that has unread input causes a TCP reset, which would discard
// data that is still in flight.
const lingerTime = time.Second

// ConnConfig holds the limits of a connection. A zero duration means no limit.
type ConnConfig struct {
	// Context supplies the values of the stream's context, and may be nil. Canceling this context
	// has no effect on the stream.
	Context context.Context // returned by Stream.Context
	// MaxFrame is the size of the largest accepted frame, in bytes. This field is required.
	MaxFrame int
	// WriteTimeout is how long the peer may take to accept each 64 KiB chunk of a write before the
	// connection is closed. The effective timeout may be up to 50% longer.
	WriteTimeout time.Duration
	// KeepAlive is how long a client may be silent before the node sends a ping. If the client
	// stays silent for the same duration again, the node disconnects it. A client that is reading
	// the node's data does not count as silent. Only the node's end of the connection uses
	// KeepAlive.
	KeepAlive time.Duration
	// Buffered, if not nil, is told the size of the buffer in which a large frame waits for the rest of
	// its bytes, and 0 once no frame waits. Recv fails with its error.
	Buffered func(bytes int) error
}

// OnIdle sets a function that Recv calls when a client has been silent for the duration KeepAlive.
// OnIdle must be called before the first Recv.
func (f *Conn) OnIdle(idle func()) { f.idle = idle }

// Conn is one end of a stream that runs over a dedicated connection. Conn implements Stream. The
// slice returned by Recv is valid until the next call to Recv.
type Conn struct {
	conn      net.Conn
	keepAlive time.Duration
	node      bool            // true at the node's end of the connection
	ctx       context.Context // returned by Stream.Context
	cancel    context.CancelFunc
	ending    atomic.Bool
	idle      func() // may be nil

	out writer

	receiving sync.Mutex // guards the fields below
	in        reader
	asked     time.Time // time of the last ping; the ping is unanswered if this time is later than Conn.in.heard
	pings     int       // number of unanswered pings
}

var _ Stream = (*Conn)(nil)

func newConn(c net.Conn, cfg ConnConfig) *Conn {
	f := &Conn{conn: c}
	values := context.Background()
	if cfg.Context != nil {
		values = context.WithoutCancel(cfg.Context)
	}
	f.ctx, f.cancel = context.WithCancel(values)
	f.in = reader{conn: c, limit: cfg.MaxFrame, heard: time.Now(), buffered: cfg.Buffered}
	f.in.readsBy(c)
	f.out = writer{conn: c, timeout: cfg.WriteTimeout, began: f.in.heard}
	return f
}

// Dial opens a stream as a client on a new connection. Dial returns [ErrUnsupported] if the peer
// speaks another protocol, or does not respond before ctx ends or the timeout expires. Dial closes
// the connection on failure.
func Dial(ctx context.Context, c net.Conn, timeout time.Duration, cfg ConnConfig) (*Conn, error) {
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	err := c.SetDeadline(time.Now().Add(timeout))
	if err == nil {
		_, err = c.Write(preface())
	}
	if err == nil {
		err = readAnswer(c)
	}
	if err == nil && stop() {
		err = c.SetDeadline(time.Time{})
	}
	if err == nil {
		err = ctx.Err()
	}
	if err != nil {
		_ = c.Close()
		return nil, fmt.Errorf("wire: open stream to %s: %w", c.RemoteAddr(), err)
	}
	return newConn(c, cfg), nil
}

func readAnswer(c net.Conn) error {
	var first [1]byte
	if _, err := c.Read(first[:]); err != nil {
		return fmt.Errorf("%w: %w", ErrUnsupported, err)
	}
	if first[0] != FirstByte {
		return fmt.Errorf("%w: received %q", ErrUnsupported, first[:])
	}
	return ReadPreface(c)
}

// Accept opens a stream as a node. The caller must already have read the client's preface.
func Accept(c net.Conn, cfg ConnConfig) (*Conn, error) {
	f := newConn(c, cfg)
	f.node, f.keepAlive = true, cfg.KeepAlive
	if err := f.rearm(f.in.heard); err != nil {
		f.Close()
		return nil, err
	}
	if err := f.out.chunk(preface()); err != nil {
		f.Close()
		return nil, fmt.Errorf("wire: send preface to %s: %w", c.RemoteAddr(), err)
	}
	return f, nil
}

// Context implements Stream.
func (f *Conn) Context() context.Context { return f.ctx }

// Send implements Stream. It is safe for concurrent use.
func (f *Conn) Send(b []byte) error { return f.out.record(kindFrame, b) }

// Bounded reports whether Send has a write timeout.
func (f *Conn) Bounded() bool { return f.out.timeout > 0 }

// Close implements Stream.
func (f *Conn) Close() {
	f.cancel()
	_ = f.conn.Close()
}

// Recv implements Stream. The error is or wraps a *failure.Error if the peer has violated the
// protocol or has ended the stream with a reason.
func (f *Conn) Recv() ([]byte, error) {
	f.receiving.Lock()
	defer f.receiving.Unlock()
	for {
		kind, rest, err := f.in.next()
		switch {
		case f.ending.Load():
			err = net.ErrClosed
		case f.node && errors.Is(err, io.EOF):
			err = ErrClientLeft
		case errors.Is(err, os.ErrDeadlineExceeded) && f.keepAlive > 0:
			err = f.silent(time.Now())
		case err == nil && kind == kindFrame:
			return rest, nil
		case err == nil:
			err = f.control(kind, rest)
		}
		if err != nil {
			return nil, err
		}
	}
}

// ErrClientLeft is returned by Recv at the node's end when the client has closed the connection.
var ErrClientLeft = errors.New("wire: client disconnected")

// control handles a record other than a frame.
func (f *Conn) control(kind byte, rest []byte) error {
	switch {
	case kind == kindEnd && !f.node:
		return ended(rest)
	case kind == kindPing && !f.node && len(rest) == 0:
		f.pong()
		return nil
	case kind == kindPong && f.node && len(rest) == 0 && f.pings > 0:
		f.pings--
		return nil
	default:
		return failure.New(failure.InvalidField, "unexpected record of kind %d with %d bytes", kind, len(rest))
	}
}

// ErrEnded is returned by Recv at the client's end when the node has ended the stream.
var ErrEnded = errors.New("wire: stream ended by the node")

// ended decodes an end record and returns it as an error that wraps ErrEnded.
func ended(rest []byte) error {
	e, err := ReadEnd(rest)
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrEnded, err)
	case e != nil:
		return fmt.Errorf("%w: %w", ErrEnded, e)
	default:
		return ErrEnded
	}
}

// pong answers a ping from a new goroutine. The reading goroutine must not block on the write,
// because the peer may itself be blocked on a write until this end reads.
func (f *Conn) pong() {
	if f.out.ponging.CompareAndSwap(false, true) {
		go func() {
			f.out.ponging.Store(false)
			_ = f.out.record(kindPong, nil) // Recv reports any failure
		}()
	}
}

var errSilent = errors.New("wire: client did not respond to a ping")

// silent handles a read timeout by pinging the client, and fails if a ping is already outstanding.
// A client that is making progress in reading a frame does not count as silent and is not pinged.
// A ping would be queued behind that frame anyway.
func (f *Conn) silent(now time.Time) error {
	since := f.in.heard
	for _, t := range []time.Time{f.asked, f.out.progress()} {
		if t.After(since) {
			since = t
		}
	}
	if since.Add(f.keepAlive).After(now) {
		return f.rearm(since)
	}
	if f.asked.After(f.in.heard) {
		return errSilent
	}
	f.pings++
	if f.idle != nil {
		f.idle()
	}
	if err := f.out.record(kindPing, nil); err != nil {
		return err
	}
	f.asked = time.Now() // read the clock again, because writing the ping may have blocked behind a frame
	return f.rearm(f.asked)
}

// rearm sets the read deadline to the given time plus keepAlive, so that Recv checks the client
// again at that deadline.
func (f *Conn) rearm(since time.Time) error {
	if f.keepAlive <= 0 {
		return nil
	}
	if err := f.conn.SetReadDeadline(since.Add(f.keepAlive)); err != nil {
		return fmt.Errorf("wire: %w", err)
	}
	if f.ending.Load() { // restore the deadline of a stream that is ending
		_ = f.conn.SetReadDeadline(time.Now().Add(lingerTime))
	}
	return nil
}

// Interrupt makes the current and all later calls to Recv fail.
func (f *Conn) Interrupt() {
	f.ending.Store(true)
	_ = f.conn.SetReadDeadline(time.Unix(1, 0)) // fails only if the connection is closed, and then Recv fails anyway
}

// End sends the end of the stream with reason e, which may be nil. End closes the connection once
// the client has closed its side, or after a second.
func (f *Conn) End(e *failure.Error) {
	defer f.Close()
	f.ending.Store(true)
	if f.conn.SetReadDeadline(time.Now().Add(lingerTime)) != nil || f.out.record(kindEnd, AppendEnd(nil, e)) != nil {
		return
	}
	if c, ok := f.conn.(interface{ CloseWrite() error }); ok && c.CloseWrite() != nil {
		return
	}
	f.receiving.Lock()
	defer f.receiving.Unlock()
	f.in.discard()
}
