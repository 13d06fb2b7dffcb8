//go:build unix

package listen

import (
	"errors"
	"fmt"
	"math"
	"net"
	"syscall"

	"google.golang.org/grpc/mem"

	"github.com/quern-io/quern/internal/wire"
)

// readyReader takes a buffer from a pool only when data is available, so that an idle connection
// holds no buffer.
type readyReader struct {
	raw  syscall.RawConn
	read func(fd uintptr, p []byte) (int, error) // a non-blocking read
	try  func(fd uintptr) bool                   // the readNow method, bound once to avoid an allocation per read

	// The following fields are the arguments and results of the current read.
	size int
	pool mem.BufferPool
	buf  *[]byte
	n    int
	err  error
}

func newReadyReader(c *net.TCPConn, read func(fd uintptr, p []byte) (int, error)) (*readyReader, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, fmt.Errorf("server: read from %s: %w", c.RemoteAddr(), err)
	}
	r := &readyReader{raw: raw, read: read}
	r.try = r.readNow
	return r, nil
}

// readNow tries a non-blocking read. It returns false if no data is available yet.
func (r *readyReader) readNow(fd uintptr) bool {
	r.buf = r.pool.Get(r.size)
	r.n, r.err = r.read(fd, *r.buf)
	if r.err != nil {
		r.drop()
	}
	return !errors.Is(r.err, syscall.EAGAIN)
}

// drop returns the buffer to the pool.
func (r *readyReader) drop() {
	if r.buf != nil {
		r.pool.Put(r.buf)
		r.buf = nil
	}
}

// ReadOnReady waits until data is available, takes a buffer of the given size from the pool and
// reads into the buffer once. The caller must return the buffer to the pool. On error, no buffer
// is returned. ReadOnReady is not safe for concurrent use.
//
// grpc-go looks for this method on connection types that it does not know. Without this method,
// grpc-go would keep a 32 KiB buffer for each connection.
func (c *conn) ReadOnReady(size int, pool mem.BufferPool) (*[]byte, int, error) {
	if len(c.peeked) > 0 || c.tcp == nil {
		buf := pool.Get(size)
		n, err := c.Read(*buf)
		if err != nil {
			pool.Put(buf)
			return nil, 0, err
		}
		return buf, n, nil
	}
	if c.ready == nil {
		r, err := newReadyReader(c.tcp, c.tryRead)
		if err != nil {
			return nil, 0, err
		}
		c.ready = r
	}
	return c.ready.wait(size, pool)
}

// wait implements ReadOnReady.
func (r *readyReader) wait(size int, pool mem.BufferPool) (*[]byte, int, error) {
	r.size, r.pool = size, pool
	r.n, r.err = 0, nil
	if err := r.raw.Read(r.try); err != nil { // the connection is closed or its deadline has passed
		r.drop()
		r.err = err
	}
	buf := r.buf
	r.pool, r.buf = nil, nil
	if r.err != nil {
		return nil, 0, r.err
	}
	return buf, r.n, nil
}

func tryRead(fd uintptr, p []byte) (int, error) { return wire.TryRead(fd, p) }

// ReadOnReady is like conn.ReadOnReady for a TLS connection.
func (c *secureConn) ReadOnReady(size int, pool mem.BufferPool) (*[]byte, int, error) {
	if c.ready == nil {
		r, err := newReadyReader(c.raw.tcp, c.TryRead)
		if err != nil {
			return nil, 0, err
		}
		c.ready = r
	}
	return c.ready.wait(size, pool)
}

// SyscallConn implements wire.TryReader.
func (c *secureConn) SyscallConn() (syscall.RawConn, error) {
	return c.raw.tcp.SyscallConn()
}

// TryRead implements wire.TryReader. Package tls treats EAGAIN as a temporary error, so the
// connection stays usable after a read that finds no data.
func (c *secureConn) TryRead(fd uintptr, p []byte) (int, error) {
	c.raw.trying = fd + 1
	n, err := c.Read(p)
	c.raw.trying = 0
	if n > 0 {
		return n, nil // the next read returns the error again
	}
	return 0, err
}

// descriptorLimit returns the maximum number of files and connections that the process may have
// open, or 0 if the maximum is unknown. Package syscall has already raised the soft limit to the
// hard limit.
func descriptorLimit() int64 {
	var lim syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &lim) != nil {
		return 0
	}
	return int64(min(uint64(lim.Cur), math.MaxInt64)) //nolint:unconvert // the type of Cur depends on the platform
}
