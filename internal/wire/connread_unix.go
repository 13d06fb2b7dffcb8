//go:build unix

package wire

import (
	"errors"
	"io"
	"net"
	"syscall"
)

// read waits until data is available, and then reads once.
func (r *reader) read() error {
	r.n, r.err = 0, nil
	if r.raw == nil {
		r.borrow()
		r.n, r.err = r.conn.Read((*r.buf)[r.end:])
		return r.err
	}
	if r.try == nil {
		r.try = r.readNow
	}
	if err := r.raw.Read(r.try); err != nil { // the connection is closed or its deadline has passed
		return err
	}
	return r.err
}

// readNow tries a non-blocking read. If no data is available, readNow returns false, and releases
// the buffer if the buffer is empty.
func (r *reader) readNow(fd uintptr) bool {
	r.borrow()
	r.n, r.err = r.tryRead(fd, (*r.buf)[r.end:])
	if r.err == syscall.EAGAIN { //nolint:errorlint // the system call returns it unwrapped
		r.n, r.err = 0, nil
		if r.begin == r.end {
			r.drop()
		}
		return false
	}
	return true
}

// TryReader is a connection that implements its own non-blocking read, such as a TLS connection.
type TryReader interface {
	syscall.Conn
	// TryRead behaves like the package-level function TryRead. The method is called from the
	// callback passed to RawConn.Read, with that callback's descriptor.
	TryRead(fd uintptr, p []byte) (int, error)
}

// TryRead reads the available data without blocking, and fails with EAGAIN if no data is
// available.
func TryRead(fd uintptr, p []byte) (int, error) {
	// Use package syscall instead of x/sys/unix. The race detector knows that a write in package
	// net happens before the matching read only if the read goes through package syscall.
	n, err := syscall.Read(int(fd), p)
	for errors.Is(err, syscall.EINTR) {
		n, err = syscall.Read(int(fd), p)
	}
	if n == 0 && err == nil {
		err = io.EOF
	}
	return max(n, 0), err
}

// readsBy sets up non-blocking reads if the connection supports them.
func (r *reader) readsBy(c net.Conn) {
	s, ok := c.(syscall.Conn)
	if !ok {
		return
	}
	r.raw, _ = s.SyscallConn()
	r.tryRead = TryRead
	if t, ok := c.(TryReader); ok {
		r.tryRead = t.TryRead
	}
}
