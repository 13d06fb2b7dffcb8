package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/quern-io/quern/internal/machine"
)

// writeChunk is the number of bytes written under one deadline, so that a slow but steady reader
// is not disconnected just because the reply is large.
const writeChunk = 64 << 10

// listener counts and limits the connections that it accepts.
type listener struct {
	net.Listener
	limit int64
	// writeTimeout limits the time that a client may take to read each chunk. Zero means no limit.
	writeTimeout time.Duration
	// This field counts the connections across all of the server's listeners.
	all *descriptors

	open   atomic.Int64
	framed atomic.Int64 // number of open connections that carry frames without gRPC
	conns  sync.Map     // set of open connections, keyed by *conn
}

// listen binds an address for the server, waiting briefly if a process that is exiting still holds
// the address. The arguments purpose and flag are used in the error message.
func listen(ctx context.Context, addr, purpose, flag string, cfg *Config, all *descriptors) (*listener, error) {
	bind := cfg.Bind
	if bind == nil {
		bind = bindTCP
	}
	lis, err := machine.TakeOver(func() (net.Listener, error) { return bind(ctx, addr) }, syscall.EADDRINUSE)
	if err != nil {
		return nil, fmt.Errorf("server: listen for %s on %s (use %s to choose another address): %w", purpose, addr, flag, err)
	}
	return &listener{Listener: lis, limit: all.share(cfg.MaxConns), writeTimeout: cfg.WriteTimeout, all: all}, nil
}

func bindTCP(ctx context.Context, addr string) (net.Listener, error) {
	return new(net.ListenConfig).Listen(ctx, "tcp", addr)
}

// CanListen checks whether Start could bind both addresses now, skipping an address that is empty.
// It returns the error that Start would return.
func CanListen(ctx context.Context, cfg Config) error {
	all := newDescriptors(descriptorLimit())
	for _, a := range []struct{ addr, purpose, flag string }{{cfg.Listen, "gRPC", "--listen"}, {cfg.HTTP, "HTTP", "--http"}} {
		if a.addr == "" {
			continue
		}
		lis, err := listen(ctx, a.addr, a.purpose, a.flag, &cfg, all)
		if err != nil {
			return err
		}
		defer lis.Close()
	}
	return nil
}

// Accept implements net.Listener. A connection above the limit is closed immediately, before
// anything is read from it.
func (l *listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if l.enter() {
			counted := &conn{Conn: c, of: l}
			counted.tcp, _ = c.(*net.TCPConn)
			l.conns.Store(counted, nil)
			return counted, nil
		}
		_ = c.Close()
	}
}

// enter counts a new connection. It returns false if a limit has been reached.
func (l *listener) enter() bool {
	if l.open.Add(1) <= l.limit && l.all.take() {
		return true
	}
	l.open.Add(-1)
	return false
}

func (l *listener) leave() {
	l.open.Add(-1)
	l.all.release()
}

// closeConns closes all open connections, including those that gRPC does not track yet because
// they have not sent their preface.
func (l *listener) closeConns() {
	l.conns.Range(func(c, _ any) bool {
		if c, ok := c.(*conn); ok {
			_ = c.Close()
		}
		return true
	})
}

// conn is an accepted connection that updates its listener's counts when it is closed, and that
// closes itself if its client stops reading. The type does not embed the *net.TCPConn, because
// net/http would then bypass Write by calling ReadFrom.
type conn struct {
	net.Conn
	tcp  *net.TCPConn // nil if Config.Bind uses another network
	of   *listener
	once sync.Once

	ready *readyReader // created by the first call to ReadOnReady
	// This field is normally zero. If the field is set to a file descriptor plus one, Read does a
	// non-blocking read from that descriptor; see secureConn.TryRead.
	trying uintptr
	// peeked holds bytes that were read to detect the protocol. Read returns those bytes first.
	peeked []byte
	// taken is true once the connection has been taken away from the gRPC server.
	taken atomic.Bool
}

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	if c.trying != 0 {
		return tryRead(c.trying-1, p)
	}
	if len(c.peeked) > 0 {
		n := copy(p, c.peeked)
		c.peeked = c.peeked[n:]
		return n, nil
	}
	return c.Conn.Read(p)
}

// SetDeadline implements net.Conn. It does nothing on a connection that has been taken from gRPC.
// gRPC still clears its handshake deadline on such a connection, which would remove the new
// owner's deadline.
func (c *conn) SetDeadline(t time.Time) error {
	if c.taken.Load() {
		return nil
	}
	return c.Conn.SetDeadline(t)
}

// Write implements net.Conn. It closes the connection if the client reads nothing for the
// listener's writeTimeout. Returning an error is not enough, because the gRPC and HTTP servers
// would keep reading from the connection.
func (c *conn) Write(p []byte) (n int, err error) {
	if c.taken.Load() { // the stream sets its own deadlines
		return c.Conn.Write(p)
	}
	for {
		part := p[n:min(len(p), n+writeChunk)]
		if c.of.writeTimeout > 0 {
			if err := c.SetWriteDeadline(time.Now().Add(c.of.writeTimeout)); err != nil {
				return n, err
			}
		}
		m, err := c.Conn.Write(part)
		n += m
		if errors.Is(err, os.ErrDeadlineExceeded) {
			_ = c.Close()
		}
		if err != nil || n == len(p) {
			return n, err
		}
	}
}

// CloseWrite closes the sending side of the connection. net/http calls CloseWrite to end a
// connection whose request it has not fully read.
func (c *conn) CloseWrite() error {
	half, ok := c.Conn.(interface{ CloseWrite() error })
	if !ok {
		return errors.ErrUnsupported
	}
	return half.CloseWrite()
}

// Close implements net.Conn.
func (c *conn) Close() error {
	c.once.Do(func() {
		c.of.leave()
		c.of.conns.Delete(c)
	})
	return c.Conn.Close()
}
