package postgres

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// endTimeout limits how long closing a connection waits for the server to end the session, and how
// long Close waits for the last such session.
const endTimeout = 2 * time.Second

// sessions tracks the store's sessions that hold session-level locks. The server releases those
// locks when the session ends on the server, which happens some time after the client has closed
// the connection. Until then, the next process to open the store would find the store locked.
type sessions struct {
	dial    pgconn.DialFunc
	timeout time.Duration // endTimeout, except in tests
	locking workers       // counts the sessions that may hold a lock
}

// connect dials with pgx's dialer and wraps the connection in a session.
func (s *sessions) connect(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := s.dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return &session{Conn: conn, of: s}, nil
}

// lock must be called before a connection requests a lock, because the lock may be granted even if
// the reply is lost. The method returns false if the store is closed.
func (s *sessions) lock(conn *pgx.Conn) bool {
	over := conn.PgConn().Conn()
	if secure, ok := over.(*tls.Conn); ok {
		over = secure.NetConn()
	}
	c, ok := over.(*session)
	if !ok || c.locks.Load() {
		return true
	}
	if !s.locking.add() {
		return false
	}
	c.locks.Store(true)
	return true
}

// wait blocks until the server has ended all sessions that held locks, or until endTimeout. The
// method ignores the cancellation of ctx.
func (s *sessions) wait(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.timeout)
	defer cancel()
	_ = s.locking.wait(ctx)
}

// session is a connection whose Close waits for the server to end the session, if the session may
// hold a lock. The server closes its side of the connection after releasing all locks.
type session struct {
	net.Conn

	of    *sessions
	locks atomic.Bool
	once  sync.Once
}

// Close implements net.Conn.
func (c *session) Close() error {
	c.once.Do(c.waitForEnd)
	return c.Conn.Close()
}

func (c *session) waitForEnd() {
	if !c.locks.Load() {
		return
	}
	defer c.of.locking.done()
	// If no Terminate message was sent, as after a failure, the half-close is what ends the
	// session.
	if half, ok := c.Conn.(interface{ CloseWrite() error }); !ok || half.CloseWrite() != nil {
		return
	}
	if c.SetReadDeadline(time.Now().Add(c.of.timeout)) == nil {
		_, _ = io.Copy(io.Discard, c.Conn)
	}
}
