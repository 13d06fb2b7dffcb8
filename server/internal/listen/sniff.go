package listen

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"strings"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/quern-io/quern/internal/wire"
)

// Handlers take over the connections to the gRPC listener that do not speak gRPC. The contexts hold
// the connection's Info.
type Handlers struct {
	// Stream receives the connection of a stream, whose preface has been read.
	Stream func(ctx context.Context, c net.Conn)
	// Store receives a connection between replicas, including its preface, if FromNode accepts the
	// client. If Store is nil, such connections are rejected.
	Store    func(c net.Conn)
	FromNode func(ctx context.Context) bool
}

// Sniff returns the credentials with which a gRPC server must serve l.
func (l *Listener) Sniff(to Handlers) credentials.TransportCredentials {
	s := &sniffer{TransportCredentials: insecure.NewCredentials(), to: to}
	if l.cfg.TLS != nil {
		s.tls = l.cfg.TLS.Server(wire.ALPN, "h2")
	}
	return s
}

// sniffer detects the protocol of each connection on the gRPC listener, and takes over the
// connections that start with the preface of package wire. The sniffer implements gRPC's transport
// credentials interface, because gRPC gives each credentials handshake its own goroutine and a
// deadline.
type sniffer struct {
	credentials.TransportCredentials

	to  Handlers
	tls *tls.Config // nil if TLS is off
}

// ServerHandshake implements credentials.TransportCredentials. It reports failures as io.EOF,
// because gRPC would log any other error for every client that connects and sends nothing.
func (s *sniffer) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c, ok := raw.(*conn)
	if !ok {
		return s.TransportCredentials.ServerHandshake(raw)
	}
	var first [1]byte
	if _, err := c.Conn.Read(first[:]); err != nil {
		return nil, nil, io.EOF
	}
	switch {
	case first[0] == wire.FirstByte:
		return s.take(c, c.forStream(), plainFrames)
	case first[0] == firstOfTLS && s.tls != nil:
		c.peeked = first[:]
		return s.secure(c)
	default:
		c.peeked = first[:]
		return raw, c.describe(plainGRPC), nil
	}
}

// secure continues ServerHandshake for a TLS client. The protocol is the one negotiated by
// ALPN.
func (s *sniffer) secure(c *conn) (net.Conn, credentials.AuthInfo, error) {
	over, err := c.handshake(s.tls)
	if err != nil {
		return nil, nil, io.EOF
	}
	state := over.ConnectionState()
	secured := &secureConn{Conn: over, raw: c}
	if state.NegotiatedProtocol != wire.ALPN {
		return secured, c.describe(newInfo("grpc", &state)), nil
	}
	var first [1]byte
	if _, err := over.Read(first[:]); err != nil || first[0] != wire.FirstByte {
		return nil, nil, io.EOF
	}
	return s.take(c, secured, newInfo("frames", &state))
}

// take takes a connection away from gRPC after the first byte of a preface has been read.
func (s *sniffer) take(c *conn, over net.Conn, info *Info) (net.Conn, credentials.AuthInfo, error) {
	var next [2]byte
	if _, err := io.ReadFull(over, next[:]); err != nil {
		return nil, nil, io.EOF
	}
	ctx := withInfo(context.Background(), c.describe(info))
	if string(next[:]) == wire.StorePreface[1:] {
		return s.takeStore(ctx, c, over)
	}
	if wire.ReadPreface(io.MultiReader(bytes.NewReader(next[:]), over)) != nil || over.SetDeadline(time.Time{}) != nil {
		return nil, nil, io.EOF
	}
	c.taken.Store(true)
	s.to.Stream(ctx, over)
	return nil, nil, credentials.ErrConnDispatched
}

// takeStore passes a connection between replicas to Handlers.Store, provided that the client may act
// as a node. The connection outlives the server, because this node's final commits still need the
// connection.
func (s *sniffer) takeStore(ctx context.Context, c *conn, over net.Conn) (net.Conn, credentials.AuthInfo, error) {
	node := s.to.FromNode(ctx)
	if s.to.Store == nil || !node || over.SetDeadline(time.Time{}) != nil {
		level := slog.LevelDebug
		if c.of.warnings.Allow() {
			level = slog.LevelWarn
		}
		c.of.cfg.Logger.Log(ctx, level, "rejected a replica connection",
			slog.String("peer", c.RemoteAddr().String()), slog.Bool("store", s.to.Store != nil), slog.Bool("from_node", node))
		return nil, nil, io.EOF
	}
	c.taken.Store(true)
	c.of.conns.Delete(c)
	s.to.Store(&begunConn{over, io.MultiReader(strings.NewReader(wire.StorePreface), over)})
	return nil, nil, credentials.ErrConnDispatched
}

// begunConn is a connection whose first bytes have already been read. Read returns those bytes
// again.
type begunConn struct {
	net.Conn
	all io.Reader
}

// Read implements net.Conn.
func (c *begunConn) Read(p []byte) (int, error) { return c.all.Read(p) }

// Clone implements credentials.TransportCredentials.
func (s *sniffer) Clone() credentials.TransportCredentials { return s }

// takenConn is a TCP connection that has been handed to a stream, which sets the connection's
// deadlines and closes the connection.
type takenConn struct {
	*net.TCPConn

	counted *conn
}

// Write implements net.Conn.
func (c takenConn) Write(p []byte) (int, error) { return c.counted.write(p) }

// Close implements net.Conn.
func (c takenConn) Close() error { return c.counted.Close() }

// takenOther is like takenConn for networks other than TCP.
type takenOther struct {
	net.Conn

	counted *conn
}

// Write implements net.Conn.
func (c takenOther) Write(p []byte) (int, error) { return c.counted.write(p) }

// Close implements net.Conn.
func (c takenOther) Close() error { return c.counted.Close() }

// forStream returns the connection in the form that a stream uses. A stream over TCP needs the
// concrete type for non-blocking reads.
func (c *conn) forStream() net.Conn {
	if c.tcp == nil {
		return takenOther{c.Conn, c}
	}
	return takenConn{c.tcp, c}
}
