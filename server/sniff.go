package server

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime/debug"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
)

// sniffer detects the protocol of each connection on the gRPC listener, and takes over the
// connections that start with the preface of package wire. The sniffer implements gRPC's transport
// credentials interface, because gRPC gives each credentials handshake its own goroutine and a
// deadline.
type sniffer struct {
	credentials.TransportCredentials

	server *Server
	tls    *tls.Config // nil if TLS is off
}

func (s *Server) newSniffer() *sniffer {
	f := &sniffer{TransportCredentials: insecure.NewCredentials(), server: s}
	if s.cfg.TLS != nil {
		f.tls = s.cfg.TLS.Server(wire.ALPN, "h2")
	}
	return f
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
		return raw, plainGRPC, nil
	}
}

// secure is the part of ServerHandshake for a TLS client. The protocol is the one negotiated by
// ALPN.
func (s *sniffer) secure(c *conn) (net.Conn, credentials.AuthInfo, error) {
	over, err := s.server.handshake(c, s.tls)
	if err != nil {
		return nil, nil, io.EOF
	}
	state := over.ConnectionState()
	secured := &secureConn{Conn: over, raw: c}
	if state.NegotiatedProtocol != wire.ALPN {
		return secured, newConnInfo("grpc", &state), nil
	}
	var first [1]byte
	if _, err := over.Read(first[:]); err != nil || first[0] != wire.FirstByte {
		return nil, nil, io.EOF
	}
	return s.take(c, secured, newConnInfo("frames", &state))
}

// take takes a connection away from gRPC after the first byte of a preface has been read.
func (s *sniffer) take(c *conn, over net.Conn, info *connInfo) (net.Conn, credentials.AuthInfo, error) {
	var next [2]byte
	if _, err := io.ReadFull(over, next[:]); err != nil {
		return nil, nil, io.EOF
	}
	if string(next[:]) == wire.StorePreface[1:] {
		return s.takeStore(c, over, info)
	}
	if wire.ReadPreface(io.MultiReader(bytes.NewReader(next[:]), over)) != nil || over.SetDeadline(time.Time{}) != nil {
		return nil, nil, io.EOF
	}
	c.taken.Store(true)
	s.server.takeConn(c, over, info)
	return nil, nil, credentials.ErrConnDispatched
}

// takeStore passes a connection between replicas to Config.Store, provided that the client may act
// as a node. The connection outlives the server, because this node's final commits still need the
// connection.
func (s *sniffer) takeStore(c *conn, over net.Conn, info *connInfo) (net.Conn, credentials.AuthInfo, error) {
	cfg := &s.server.cfg
	node := s.server.core.fromNode(withConnInfo(context.Background(), info)) && (info.tls || cfg.TLS == nil || cfg.AllowPlaintext)
	if cfg.Store == nil || !node || over.SetDeadline(time.Time{}) != nil {
		level := slog.LevelDebug
		if s.server.warnings.allow() {
			level = slog.LevelWarn
		}
		cfg.Logger.Log(context.Background(), level, "rejected a replica connection",
			slog.String("peer", c.RemoteAddr().String()), slog.Bool("store", cfg.Store != nil), slog.Bool("from_node", node))
		return nil, nil, io.EOF
	}
	c.taken.Store(true)
	c.of.conns.Delete(c)
	cfg.Store(&begunConn{over, []byte(wire.StorePreface)})
	return nil, nil, credentials.ErrConnDispatched
}

// begunConn is a connection whose first bytes have already been read. Read returns those bytes
// again.
type begunConn struct {
	net.Conn

	begun []byte
}

// Read implements net.Conn.
func (c *begunConn) Read(p []byte) (int, error) {
	if len(c.begun) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.begun)
	c.begun = c.begun[n:]
	return n, nil
}

// Clone implements credentials.TransportCredentials.
func (s *sniffer) Clone() credentials.TransportCredentials { return s }

// takenConn is a TCP connection that has been handed to a stream, which sets the connection's
// deadlines and closes the connection.
type takenConn struct {
	*net.TCPConn

	counted *conn
}

// Close implements net.Conn.
func (c takenConn) Close() error { return c.counted.Close() }

// takenOther is like takenConn for networks other than TCP.
type takenOther struct {
	net.Conn

	counted *conn
}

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

// takeConn serves the stream on a connection in a new goroutine.
func (s *Server) takeConn(c *conn, over net.Conn, info *connInfo) {
	s.mu.Lock()
	ended := s.life.ended
	if !ended {
		s.framed.Add(1) // under mu, so that this Add precedes the Wait in Stop
	}
	s.mu.Unlock()
	if ended {
		if f := s.answerConn(over, info); f != nil {
			f.End(errStopping)
		}
		return
	}
	go func() {
		defer s.framed.Done()
		s.serveConn(c, over, info)
	}()
}

// answerConn sends the node's preface and returns the stream. It returns nil if the client has
// already disconnected.
func (s *Server) answerConn(over net.Conn, info *connInfo) *wire.Conn {
	f, err := wire.Accept(over, wire.ConnConfig{
		Context:  withConnInfo(context.Background(), info),
		MaxFrame: s.cfg.MaxMessageBytes, WriteTimeout: s.cfg.WriteTimeout, KeepAlive: s.cfg.KeepAlive,
	})
	if err != nil {
		return nil
	}
	return f
}

// serveConn serves the stream on a connection. A panic closes only that connection.
func (s *Server) serveConn(c *conn, over net.Conn, info *connInfo) {
	c.of.framed.Add(1)
	defer c.of.framed.Add(-1)
	defer func() {
		if p := recover(); p != nil {
			s.cfg.Logger.Error("panic in a stream", slog.Any("err", p), slog.String("stack", string(debug.Stack())))
			_ = c.Close()
		}
	}()
	f := s.answerConn(over, info)
	if f == nil {
		return
	}
	if !info.tls && s.cfg.TLS != nil && !s.cfg.AllowPlaintext {
		f.End(errPlaintext)
		return
	}
	err := error(errCutOff)
	defer func() { f.End(endOf(err)) }() // deferred so that End also runs if a handler exits this goroutine
	err = s.grains.serve(f)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		s.cfg.Logger.Info("disconnected a client that stopped reading", slog.String("peer", c.RemoteAddr().String()))
	}
}

// endOf returns the reason to send to a client whose stream has ended with err, or nil if no
// reason is to be sent.
func endOf(err error) *failure.Error {
	if e, ok := errors.AsType[*failure.Error](err); ok {
		return e
	}
	if st, ok := status.FromError(err); ok {
		e, _ := wire.FromStatus(st)
		return e
	}
	return nil
}
