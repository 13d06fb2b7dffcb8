package postgres

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// See "Standbys" in the package documentation.

// awaitStandby is a statement after which a commit waits until the synchronous standbys have everything that
// was visible before. Only a transaction that writes to the log waits, and locking a row does that.
const awaitStandby = `SELECT FROM $meta WHERE ` + synchronous + ` FOR KEY SHARE`

// warningKey is the key in a connection's custom data that holds the warning at which it was closed.
const warningKey = "quern warning"

// onNotice closes a connection at the first warning, so that the statement in progress fails whatever it is.
// PostgreSQL reports an interrupted wait for a standby only with a warning, and then confirms the commit.
func onNotice(conn *pgconn.PgConn, n *pgconn.Notice) {
	_, validated := conn.CustomData()[timelineKey] // a login can have harmless warnings, and commits nothing
	if n.SeverityUnlocalized != "WARNING" || !validated {
		return
	}
	conn.CustomData()[warningKey] = n.Message
	_ = conn.Close(context.Background()) // the connection is closed even on an error
}

// warned reports whether onNotice has closed a connection.
func warned(conn *pgx.Conn) bool { return conn.PgConn().CustomData()[warningKey] != nil }

// withWarning replaces the error of a connection that onNotice has closed by one that quotes the warning.
func withWarning(conn *pgx.Conn, err error) error {
	if err == nil || !warned(conn) {
		return err
	}
	return fmt.Errorf("postgres: the server sent the warning %q, so a synchronous standby may lack the commit: "+
		"check that the standby is running, and that nothing cancels statements", conn.PgConn().CustomData()[warningKey])
}

// A barrier lets the reads of one server share their waits for the synchronous standbys.
type barrier struct {
	needed  atomic.Bool   // commits waited for a standby when the server was last judged
	started atomic.Uint64 // counts the waits
	turn    turnstile     // guards passed
	passed  uint64        // the number of the last wait that succeeded
}

// settle waits until a failover can no longer undo what was read on the given timeline before the call.
func (s *Store) settle(ctx context.Context, timeline string) error {
	b := &s.barrier
	if !b.needed.Load() {
		return nil
	}
	next := b.started.Load() + 1
	ctx, cancel := context.WithTimeoutCause(ctx, s.options.Timeout, errNoStandby)
	defer cancel()
	if err := b.turn.enter(ctx); err != nil {
		return err
	}
	defer b.turn.leave()
	if b.passed < next {
		number := b.started.Add(1)
		err := s.do(ctx, func(ctx context.Context, conn *pgx.Conn) error {
			_, err := conn.Exec(ctx, s.sql.awaitStandby)
			return err
		})
		if err != nil {
			return err
		}
		b.passed = number
	}
	return s.checkTimeline(timeline) // a wait on a promoted standby proves nothing about the former primary
}

var errNoStandby = fmt.Errorf("%w: no synchronous standby has confirmed the data that was read: check that the standby is running", ErrUnavailable)
