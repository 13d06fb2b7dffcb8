package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/grpc/tap"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/certs"
	"github.com/quern-io/quern/internal/wire"
)

const (
	// firstOfTLS is the first byte of a TLS client handshake.
	firstOfTLS = 0x16
	// warnEvery is the minimum interval between warnings about failed handshakes.
	warnEvery = 10 * time.Second
	// alertTime is how long a client is given to read the alert for a failed handshake.
	alertTime = time.Second
)

// errPlaintext is returned to a plaintext client if the node requires TLS.
var errPlaintext = failure.New(failure.Unauthenticated,
	"this node requires TLS: connect with --tls-ca, Options.TLS or https://")

// secureConn is a TLS connection. Like conn, it holds no read buffer while it is idle.
type secureConn struct {
	*tls.Conn

	raw   *conn
	ready *readyReader // created by the first call to ReadOnReady
}

// Close implements net.Conn. Unlike tls.Conn.Close, this method sends no closing alert and so
// never blocks on the client. The protocols served here have their own way to mark the end of the
// data.
func (c *secureConn) Close() error { return c.raw.Close() }

// handshake performs the server's side of a TLS handshake. It closes the connection on failure.
func (s *Server) handshake(c *conn, config *tls.Config) (*tls.Conn, error) {
	over := tls.Server(c, config)
	err := over.HandshakeContext(context.Background()) // the connection already has a deadline
	if err == nil {
		return over, nil
	}
	defer c.Close()
	level := slog.LevelDebug
	if !errors.Is(err, io.EOF) && !errors.Is(err, os.ErrDeadlineExceeded) && s.warnings.allow() {
		level = slog.LevelWarn
	}
	s.cfg.Logger.Log(context.Background(), level, "TLS handshake failed", slog.String("peer", c.RemoteAddr().String()), slog.Any("err", certs.Explain(err)))
	// Closing a connection that has unread input resets the connection, which could discard the
	// alert, so drain the input first.
	if c.tcp.CloseWrite() == nil && c.tcp.SetReadDeadline(time.Now().Add(alertTime)) == nil {
		_, _ = io.Copy(io.Discard, c.tcp)
	}
	return nil, fmt.Errorf("server: %w", err)
}

// rateLimit allows an event at most once every warnEvery.
type rateLimit struct{ next atomic.Int64 } // in Unix nanoseconds

func (s *rateLimit) allow() bool {
	now, next := time.Now().UnixNano(), s.next.Load()
	return now >= next && s.next.CompareAndSwap(next, now+int64(warnEvery))
}

// mixedListener accepts both TLS and plaintext connections. It detects the protocol and completes
// any handshake before Accept returns, because net/http recognizes a TLS connection by the
// connection's Go type.
type mixedListener struct {
	*listener

	server  *Server
	config  *tls.Config
	results chan accepted
	closed  chan struct{}
	closing sync.Once
}

// accepted is the result of an Accept call.
type accepted struct {
	conn net.Conn
	err  error
}

func (s *Server) newMixedListener(lis *listener) *mixedListener {
	l := &mixedListener{
		listener: lis, server: s, config: s.cfg.TLS.Server("h2", "http/1.1"),
		results: make(chan accepted), closed: make(chan struct{}),
	}
	s.serving.Go(l.acceptAll)
	return l
}

func (l *mixedListener) acceptAll() {
	var greeting sync.WaitGroup
	defer greeting.Wait()
	for {
		c, err := l.listener.Accept()
		if err != nil {
			if !l.deliver(accepted{err: err}) {
				return
			}
			continue // net/http backs off before it calls Accept again
		}
		greeting.Go(func() { l.greet(c) })
	}
}

// greet detects whether a connection uses TLS, completes the handshake of a TLS connection, and
// passes the connection to Accept.
func (l *mixedListener) greet(accepting net.Conn) {
	c, _ := accepting.(*conn)
	var first [1]byte
	err := c.SetDeadline(time.Now().Add(l.server.cfg.HandshakeTimeout))
	if err == nil {
		_, err = c.tcp.Read(first[:])
	}
	c.peeked = first[:]
	if err == nil && first[0] == firstOfTLS {
		accepting, err = l.server.handshake(c, l.config)
	}
	if err == nil {
		err = c.SetDeadline(time.Time{})
	}
	if err != nil || !l.deliver(accepted{conn: accepting}) {
		_ = c.Close()
	}
}

// deliver passes a result to Accept. It returns false if the listener is closed first.
func (l *mixedListener) deliver(a accepted) bool {
	select {
	case l.results <- a:
		return true
	case <-l.closed:
		return false
	}
}

// Accept implements net.Listener.
func (l *mixedListener) Accept() (net.Conn, error) {
	select {
	case a := <-l.results:
		return a.conn, a.err
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *mixedListener) Close() error {
	l.closing.Do(func() { close(l.closed) })
	return l.listener.Close()
}

// describeConn implements http.Server.ConnContext.
func describeConn(ctx context.Context, c net.Conn) context.Context {
	over, ok := c.(*tls.Conn)
	if !ok {
		return withConnInfo(ctx, plainHTTP)
	}
	state := over.ConnectionState()
	return withConnInfo(ctx, newConnInfo("http", &state))
}

// refusePlaintext rejects plaintext requests with an error that explains how to use TLS. Health
// probes are exempt: they carry no secrets, and an orchestrator can then use the same
// configuration for nodes with and without TLS.
func refusePlaintext(next http.Handler) http.Handler {
	refusal, errorWriter := connectFailure(errPlaintext), connect.NewErrorWriter()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.TLS != nil || isProbe(r) {
			next.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Connection", "close") // the body stays unread
		_ = errorWriter.Write(w, r, refusal)
	})
}

func isProbe(r *http.Request) bool {
	return (r.Method == http.MethodGet || r.Method == http.MethodHead) && (r.URL.Path == "/healthz" || r.URL.Path == "/readyz")
}

// plainCalls is the equivalent of refusePlaintext for gRPC.
func (s *Server) plainCalls() grpc.ServerOption {
	if s.cfg.TLS == nil || s.cfg.AllowPlaintext {
		return grpc.EmptyServerOption{}
	}
	refusal := wire.Status(errPlaintext).Err()
	return grpc.InTapHandle(func(ctx context.Context, _ *tap.Info) (context.Context, error) {
		if connInfoOf(ctx).tls {
			return ctx, nil
		}
		return ctx, refusal
	})
}
