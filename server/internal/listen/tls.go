package listen

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/security/certs"
)

const (
	// firstOfTLS is the first byte of a TLS client handshake.
	firstOfTLS = 0x16
	// warnEvery is the minimum interval between warnings.
	warnEvery = 10 * time.Second
	// alertTime is how long a client is given to read the alert for a failed handshake.
	alertTime = time.Second
)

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
func (c *conn) handshake(config *tls.Config) (*tls.Conn, error) {
	over := tls.Server(c, config)
	err := over.HandshakeContext(context.Background()) // the connection already has a deadline
	if err == nil {
		c.of.cfg.TLS.Track(over)
		return over, nil
	}
	defer c.Close()
	level := slog.LevelDebug
	if !errors.Is(err, io.EOF) && !errors.Is(err, os.ErrDeadlineExceeded) && c.of.warnings.Allow() {
		level = slog.LevelWarn
	}
	c.of.cfg.Logger.Log(context.Background(), level, "TLS handshake failed", slog.String("peer", c.RemoteAddr().String()), slog.Any("err", certs.Explain(err)))
	// Closing a connection that has unread input resets the connection, which could discard the
	// alert, so drain the input first.
	if c.tcp.CloseWrite() == nil && c.tcp.SetReadDeadline(time.Now().Add(alertTime)) == nil {
		_, _ = io.Copy(io.Discard, c.tcp)
	}
	return nil, fmt.Errorf("server: %w", err)
}

// RateLimit allows a warning at most once every 10 s.
type RateLimit struct{ next atomic.Int64 } // in Unix nanoseconds

// Allow reports whether an event may happen now.
func (s *RateLimit) Allow() bool {
	now, next := time.Now().UnixNano(), s.next.Load()
	return now >= next && s.next.CompareAndSwap(next, now+int64(warnEvery))
}

// mixedListener accepts both TLS and plaintext connections. It detects the protocol and completes
// any handshake before Accept returns, because net/http recognizes a TLS connection by the
// connection's Go type.
type mixedListener struct {
	*Listener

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

// ForHTTP returns the listener that an HTTP server must serve. Its goroutines are added to running, and
// end when the listener and its connections are closed.
func (l *Listener) ForHTTP(running *sync.WaitGroup) net.Listener {
	if l.cfg.TLS == nil {
		return l
	}
	mixed := &mixedListener{
		Listener: l, config: l.cfg.TLS.Server("h2", "http/1.1"),
		results: make(chan accepted), closed: make(chan struct{}),
	}
	running.Go(mixed.acceptAll)
	return mixed
}

func (l *mixedListener) acceptAll() {
	var greeting sync.WaitGroup
	defer greeting.Wait()
	for {
		c, err := l.Listener.Accept()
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
	err := c.SetDeadline(time.Now().Add(l.cfg.HandshakeTimeout))
	if err == nil {
		_, err = c.tcp.Read(first[:])
	}
	c.peeked = first[:]
	if err == nil && first[0] == firstOfTLS {
		accepting, err = c.handshake(l.config)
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
	return l.Listener.Close()
}

// ConnContext implements http.Server.ConnContext.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	over, ok := c.(*tls.Conn)
	if !ok {
		return withInfo(ctx, plainHTTP)
	}
	state := over.ConnectionState()
	return withInfo(ctx, newInfo("http", &state))
}
