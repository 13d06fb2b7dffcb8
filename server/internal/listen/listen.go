package listen

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/sys/machine"
)

// WriteChunk is the number of bytes written under one deadline, so that a slow but steady reader
// is not disconnected just because the reply is large.
const WriteChunk = 64 << 10

// Config configures the listeners. Its fields are those of server.Config, with the defaults applied.
type Config struct {
	GRPC, HTTP       string
	Bind             func(ctx context.Context, addr string) (net.Listener, error)
	TLS              *certs.Source
	MaxConns         int
	Memory           *Memory
	MaxGRPCMessage   int // the size of the largest message that gRPC reads
	HandshakeTimeout time.Duration
	WriteTimeout     time.Duration // for each chunk; zero means no limit
	Logger           *slog.Logger
}

// Listener counts and limits the connections that it accepts.
type Listener struct {
	net.Listener
	cfg      Config
	limit    int64
	all      *descriptors // shared by both listeners
	warnings *RateLimit   // shared by both listeners

	open  atomic.Int64
	conns sync.Map // set of open connections, keyed by *conn
}

// Open binds both addresses or neither, waiting briefly if a process that is exiting still holds one.
// The listener of an empty address is nil.
func Open(ctx context.Context, cfg Config) (grpcLis, httpLis *Listener, err error) {
	if cfg.Bind == nil {
		cfg.Bind = bindTCP
	}
	all, warnings := newDescriptors(descriptorLimit()), new(RateLimit)
	share := all.share(cfg.MaxConns)
	if share < int64(cfg.MaxConns) {
		cfg.Logger.InfoContext(ctx, "connection limit lowered to fit the open file limit",
			slog.Int64("connections", share), slog.Int64("open_files", descriptorLimit()))
	}
	open := func(addr, purpose, flag string) (*Listener, error) {
		if addr == "" {
			return nil, nil
		}
		lis, err := machine.TakeOver(func() (net.Listener, error) { return cfg.Bind(ctx, addr) }, syscall.EADDRINUSE)
		if err != nil {
			return nil, fmt.Errorf("server: listen for %s on %s (use %s to choose another address): %w", purpose, addr, flag, err)
		}
		return &Listener{Listener: lis, cfg: cfg, limit: share, all: all, warnings: warnings}, nil
	}
	if grpcLis, err = open(cfg.GRPC, "gRPC", "--listen"); err != nil {
		return nil, nil, err
	}
	if httpLis, err = open(cfg.HTTP, "HTTP", "--http"); err != nil {
		if grpcLis != nil {
			_ = grpcLis.Close()
		}
		return nil, nil, err
	}
	// Nodes and operators connect to the gRPC listener, so a lack of memory closes only the other one.
	if m := cfg.Memory; m != nil && httpLis != nil {
		httpLis.limit = min(share, m.limit/ConnBytes)
	}
	return grpcLis, httpLis, nil
}

func bindTCP(ctx context.Context, addr string) (net.Listener, error) {
	return new(net.ListenConfig).Listen(ctx, "tcp", addr)
}

// Accept implements net.Listener. A connection above the limit is closed immediately, before
// anything is read from it.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if l.enter() {
			counted := &conn{Conn: c, of: l}
			counted.tcp, _ = c.(*net.TCPConn)
			if m := l.cfg.Memory; m != nil {
				counted.inflow = &Inflow{memory: m, maxMessage: int64(l.cfg.MaxGRPCMessage), use: Call}
				counted.outflow = m.NewOutflow(counted)
			}
			l.conns.Store(counted, nil)
			return counted, nil
		}
		_ = c.Close()
	}
}

// enter counts a new connection. It returns false if a limit has been reached.
func (l *Listener) enter() bool {
	if l.open.Add(1) <= l.limit && l.all.take() {
		l.cfg.Memory.countConn(1)
		return true
	}
	l.open.Add(-1)
	return false
}

func (l *Listener) leave() {
	l.open.Add(-1)
	l.all.release()
	l.cfg.Memory.countConn(-1)
}

// CloseConns closes all open connections, including those that gRPC does not track yet because
// they have not sent their preface.
func (l *Listener) CloseConns() {
	for c := range l.conns.Range {
		if c, ok := c.(*conn); ok {
			_ = c.Close()
		}
	}
}

// Disconnect closes the connection from a remote address, and reports whether there was one.
func (l *Listener) Disconnect(remote net.Addr) bool {
	for c := range l.conns.Range {
		if c, ok := c.(*conn); ok && c.RemoteAddr().String() == remote.String() {
			_ = c.Close()
			return true
		}
	}
	return false
}

// Conns returns the number of open connections.
func (l *Listener) Conns() int64 { return l.open.Load() }

// conn is an accepted connection that updates its listener's counts when it is closed, and that
// closes itself if its client stops reading. The type does not embed the *net.TCPConn, because
// net/http would then bypass Write by calling ReadFrom.
type conn struct {
	net.Conn
	tcp  *net.TCPConn // nil if Config.Bind uses another network
	of   *Listener
	once sync.Once
	// inflow and outflow are nil if memory has no limit.
	inflow  *Inflow
	outflow *Outflow

	ready *readyReader // created by the first call to ReadOnReady
	// trying is normally zero. If it is set to a file descriptor plus one, Read does a
	// non-blocking read from that descriptor; see secureConn.TryRead.
	trying uintptr
	// peeked holds bytes that were read to detect the protocol. Read returns those bytes first.
	peeked []byte
	// taken is true once the connection has been taken away from the gRPC server.
	taken atomic.Bool
	// interrupted is true while the last deadline that SetWriteDeadline has got was in the past.
	interrupted atomic.Bool
}

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	if c.trying != 0 {
		return c.tryRead(c.trying-1, p)
	}
	if len(c.peeked) > 0 {
		n := copy(p, c.peeked)
		c.peeked = c.peeked[n:]
		return n, nil
	}
	return c.counted(c.Conn.Read(p))
}

// tryRead reads the available data without blocking.
func (c *conn) tryRead(fd uintptr, p []byte) (int, error) { return c.counted(tryRead(fd, p)) }

// counted passes on the results of a read, unless the node has no memory for the bytes.
func (c *conn) counted(n int, err error) (int, error) {
	if refused := c.inflow.arrived(n); refused != nil {
		return 0, refused
	}
	return n, err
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

// SetWriteDeadline implements net.Conn. A deadline in the past also fails the later writes, although those set their own.
func (c *conn) SetWriteDeadline(t time.Time) error {
	c.interrupted.Store(!t.IsZero() && time.Until(t) < 0)
	return c.Conn.SetWriteDeadline(t)
}

// Write implements net.Conn. It closes the connection if the client reads nothing for the
// listener's WriteTimeout. Returning an error is not enough, because the gRPC and HTTP servers
// would keep reading from the connection.
func (c *conn) Write(p []byte) (n int, err error) {
	if c.taken.Load() { // the stream sets its own deadlines
		return c.write(p)
	}
	for {
		chunk := p[n:min(len(p), n+WriteChunk)]
		if c.of.cfg.WriteTimeout > 0 {
			if err := c.Conn.SetWriteDeadline(time.Now().Add(c.of.cfg.WriteTimeout)); err != nil {
				return n, err
			}
		}
		if c.interrupted.Load() { // is read after the deadline was set, which may have replaced the past one
			return n, os.ErrDeadlineExceeded
		}
		m, err := c.write(chunk)
		n += m
		if errors.Is(err, os.ErrDeadlineExceeded) {
			_ = c.Close()
		}
		if err != nil || n == len(p) {
			return n, err
		}
	}
}

// write writes to the network. A short write is no progress, because it may be a ping beside replies that are stuck.
func (c *conn) write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if n > SmallReply {
		c.outflow.Progress()
	}
	return n, err
}

// Disconnect implements Client.
func (c *conn) Disconnect() {
	if c.of.warnings.Allow() {
		c.of.cfg.Logger.Warn("disconnected a slow client, because its unread replies take memory that others need", slog.String("peer", c.RemoteAddr().String()))
	}
	_ = c.Close()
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
		c.inflow.close()
		c.outflow.Close()
		c.of.conns.Delete(c)
	})
	return c.Conn.Close()
}
