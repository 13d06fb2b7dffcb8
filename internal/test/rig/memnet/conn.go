package memnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"
)

// conn is one end of a connection. One goroutine may read at a time.
type conn struct {
	host   *Host
	addr   *net.TCPAddr
	peer   *conn
	opened link          // the link from the machine that dialed to the machine that accepted
	wake   chan struct{} // wakes the reader; has a buffer of one

	// The network's mutex guards these fields.
	incoming         []segment
	readBy, writeBy  time.Time
	closed, wasReset bool
	closeSeenAt      time.Time // when the peer learns that this end is closed
}

// A segment is the data of one write in flight. Nil data marks the end of the stream.
type segment struct {
	data    []byte
	arrives time.Time
	lost    bool // it was too large for the link when it was written
}

func newConn(h *Host, addr *net.TCPAddr) *conn {
	return &conn{host: h, addr: addr, wake: make(chan struct{}, 1)}
}

func (c *conn) signal() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *conn) failure(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.addr, Addr: c.peer.addr, Err: err}
}

// hears reports whether traffic from the peer currently gets through. The caller holds the
// mutex.
func (c *conn) hears() bool {
	return !c.host.paused() && !c.peer.host.paused() && c.host.network.cuts[link{c.peer.host.ip, c.host.ip}] == 0
}

// check returns an error if the connection is closed or reset, or if deadline has passed. The
// caller holds the mutex.
func (c *conn) check(op string, deadline, now time.Time) error {
	switch {
	case c.closed:
		return c.failure(op, net.ErrClosed)
	case c.wasReset:
		return c.failure(op, syscall.ECONNRESET)
	case !deadline.IsZero() && !now.Before(deadline):
		return c.failure(op, os.ErrDeadlineExceeded)
	default:
		return nil
	}
}

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	for {
		n, again, err := c.tryRead(p)
		if n > 0 || err != nil || len(p) == 0 {
			return n, err
		}
		if again.IsZero() {
			<-c.wake
			continue
		}
		timer := time.NewTimer(time.Until(again))
		select {
		case <-c.wake:
			timer.Stop()
		case <-timer.C:
		}
	}
}

// tryRead reads the data that has arrived. If no data has arrived, tryRead returns the time at
// which to retry, or the zero time if the caller must wait for a signal.
func (c *conn) tryRead(p []byte) (n int, again time.Time, err error) {
	c.host.network.mu.Lock()
	defer c.host.network.mu.Unlock()
	now := time.Now()
	if err := c.check("read", c.readBy, now); err != nil {
		return 0, again, err
	}
	for n < len(p) && len(c.incoming) > 0 && c.hears() {
		s := &c.incoming[0]
		switch {
		case s.lost && c.host.network.loses(link{c.peer.host.ip, c.host.ip}, s.data):
			return n, c.readBy, nil
		case s.arrives.After(now) && (c.readBy.IsZero() || s.arrives.Before(c.readBy)):
			return n, s.arrives, nil
		case s.arrives.After(now), s.data == nil && n > 0:
			return n, c.readBy, nil
		case s.data == nil:
			return 0, again, io.EOF
		}
		copied := copy(p[n:], s.data)
		n += copied
		s.data = s.data[copied:]
		if len(s.data) == 0 {
			c.incoming = c.incoming[1:]
		}
	}
	return n, c.readBy, nil
}

// Write implements net.Conn.
func (c *conn) Write(p []byte) (int, error) {
	c.host.network.mu.Lock()
	defer c.host.network.mu.Unlock()
	now := time.Now()
	if err := c.check("write", c.writeBy, now); err != nil {
		return 0, err
	}
	if c.peer.closed && c.hears() && !now.Before(c.peer.closeSeenAt) {
		// As in TCP, the peer's reset also ends a read that waits for a late or lost segment.
		if slices.ContainsFunc(c.incoming, func(s segment) bool { return s.lost || s.arrives.After(now) }) {
			c.reset()
			c.signal()
		}
		return 0, c.failure("write", syscall.EPIPE)
	}
	if len(p) > 0 {
		if tap := c.host.network.Tap; tap != nil {
			tap(p)
		}
		c.send(bytes.Clone(p))
	}
	return len(p), nil
}

// send queues a segment for the peer and returns the segment's arrival time. The caller holds the
// mutex.
func (c *conn) send(data []byte) time.Time {
	n, l := c.host.network, link{c.host.ip, c.peer.host.ip}
	arrives, lost := time.Now().Add(n.transit(l)), n.loses(l, data)
	if lost {
		time.AfterFunc(KeepAlive, func() {
			n.change(func() {
				if n.loses(l, data) {
					c.reset()
					c.peer.reset()
				}
			})
		})
	}
	if to := c.peer; !to.closed {
		to.incoming = append(to.incoming, segment{data, arrives, lost})
		if len(to.incoming) == 1 {
			to.signal()
		}
	}
	return arrives
}

// Close implements net.Conn.
func (c *conn) Close() error {
	c.host.network.mu.Lock()
	defer c.host.network.mu.Unlock()
	c.close()
	return nil
}

// close closes this end. The caller holds the mutex.
func (c *conn) close() {
	if c.closed {
		return
	}
	c.closeSeenAt = c.send(nil)
	c.closed = true
	c.incoming = nil
	delete(c.host.network.conns, c)
	c.signal()
}

// reset breaks this end and discards its unread data. The caller holds the mutex.
func (c *conn) reset() { c.wasReset, c.incoming = true, nil }

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return c.addr }

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr { return c.peer.addr }

// SetDeadline implements net.Conn.
func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetWriteDeadline(t) // SetWriteDeadline never fails.
	return c.SetReadDeadline(t)
}

// SetReadDeadline implements net.Conn.
func (c *conn) SetReadDeadline(t time.Time) error {
	c.host.network.mu.Lock()
	defer c.host.network.mu.Unlock()
	c.readBy = t
	c.signal()
	return nil
}

// SetWriteDeadline implements net.Conn.
func (c *conn) SetWriteDeadline(t time.Time) error {
	c.host.network.mu.Lock()
	defer c.host.network.mu.Unlock()
	c.writeBy = t
	return nil
}
