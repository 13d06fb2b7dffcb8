package postgres

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/sys/wake"
)

// admittedKey is the key in a connection's custom data that holds the verdict with which the connection
// passed Store.admit.
const admittedKey = "quern admitted"

// errUnconfirmed is the error of calls while the verdict is pending. They are retried.
var errUnconfirmed = fmt.Errorf("%w: an asynchronous standby was promoted, and not every node has confirmed its commits yet", ErrUnavailable)

// commitHistory is what this process knows about the commits that a server must have.
type commitHistory struct {
	verdict atomic.Pointer[verdict] // never nil; replaced only inside admitting, and only if it changes
	own     atomic.Pointer[ownBeat] // nil before this process's first beat
	read    atomic.Int64            // the server's beat when it last passed Store.admit
	suspect atomic.Bool             // makes the next admission look for missing commits
	// void holds, for each shard, the highest epoch under which this process may hold states that the
	// server has lost.
	void []atomic.Uint64

	admitting turnstile // guards the fields below
	// table has the server's row that last passed Store.admit. It is empty if none has.
	table string
	// unrecorded is set if the verdict is a loss that could not be written to the server's row.
	unrecorded bool
	// dismissed is set from the acceptance of a loss until no process holds doubtLock.
	dismissed bool
	deadline  time.Time // when a pending verdict becomes a loss
	memory    serverRow // stands in for historyTable if the store is bare
}

// A verdict says whether the server on a timeline may be used.
type verdict struct {
	table    string // has the row that was judged
	timeline string
	era      int64
	lost     string // why the server may have lost commits, or empty
	pending  bool   // the owners of the shards have yet to confirm their commits
}

func (v *verdict) good() bool { return v.lost == "" && !v.pending }

// name returns the name of the server.
func (s *Store) name() string {
	if v := s.server.Load(); v != nil {
		return v.name
	}
	return firstServer
}

// objection returns the error for a verdict, or nil if the server may be used.
func (s *Store) objection(v *verdict) error {
	switch {
	case v.good():
		return nil
	case v.pending:
		return errUnconfirmed
	}
	accept := "run quern store accept " + s.name()
	if unproven(v.lost) {
		return fmt.Errorf("%w: %s; %s; to continue with it, %s", unverifiedError{}, v.lost, harmlessIfComplete, accept)
	}
	return fmt.Errorf("%w: %s; to continue without the missing commits, %s", ErrBackwards, v.lost, accept)
}

// checked returns a function that runs f once the connection has passed Store.admit. If a store's only
// server has lost commits, f runs too, so that Store.checkClaim stops the shards that f uses.
func (s *Store) checked(f func(context.Context, *pgx.Conn) error) func(context.Context, *pgx.Conn) error {
	return func(ctx context.Context, conn *pgx.Conn) error {
		if !s.identified.Load() || s.admitted(conn) {
			return f(ctx, conn)
		}
		v, err := s.admit(ctx, conn, false)
		if err != nil {
			return err
		}
		if v.pending || (v.lost != "" && v.table == serverTable) {
			return s.objection(v)
		}
		return f(ctx, conn)
	}
}

// admitted reports whether a connection has passed Store.admit with the current verdict.
func (s *Store) admitted(conn *pgx.Conn) bool {
	v := s.history.verdict.Load()
	return conn.PgConn().CustomData()[admittedKey] == v && v.table == s.rowTable()
}

// admit judges the server behind a connection, and records the verdict in the server's row, where every
// other process finds it. If accept is set, the store continues in spite of a loss.
func (s *Store) admit(ctx context.Context, conn *pgx.Conn, accept bool) (_ *verdict, err error) {
	h := &s.history
	if err := h.admitting.enter(ctx); err != nil {
		return nil, err
	}
	defer h.admitting.leave()
	// Every new connection waits for the turnstile, so a silent connection must not hold it for long.
	ctx, cancel := context.WithTimeout(ctx, s.options.hooks.probeTimeout)
	defer cancel()
	t := trial{store: s, conn: conn, table: s.rowTable(), timeline: timelineOf(conn), accept: accept}
	t.thorough = h.suspect.Swap(false) || !s.admitted(conn)
	if t.thorough {
		delete(conn.PgConn().CustomData(), admittedKey)
		if err := s.equip(ctx, conn); err != nil {
			return nil, err
		}
	}
	if h.table == "" && t.table == serverTable { // Store.setUp sees only one of the servers
		if err := s.checkHot(ctx, conn); err != nil {
			return nil, err
		}
	}
	if h.table == historyTable && t.table == serverTable {
		// The process that added the second server may not have known of a loss.
		earlier := t
		earlier.table = historyTable
		v, err := earlier.run(ctx)
		if err != nil || v.pending {
			return v, err
		}
		t.inherited = v.lost
	}
	v, err := t.run(ctx)
	if err == nil && v.good() {
		conn.PgConn().CustomData()[admittedKey] = v
	}
	return v, err
}

// publish makes v the verdict by which calls go.
func (s *Store) publish(v verdict) *verdict {
	old := s.history.verdict.Load()
	if *old == v {
		return old
	}
	s.history.verdict.Store(&v)
	if differ(old.timeline, v.timeline) {
		s.reconnect() // the former primary may still respond
	}
	return &v
}

// voidStates makes this process reload its shards after an operator has accepted lost commits.
func (s *Store) voidStates(ctx context.Context) {
	for i := range s.history.void {
		s.history.void[i].Store(s.claims[i].progress().epoch)
	}
	s.options.Logger.WarnContext(ctx, "an operator has accepted the data of a PostgreSQL server; reloading the shards")
	s.options.OnLost(fmt.Errorf("%w: an operator has accepted the data of %s", unverifiedError{}, s.name()))
}

// review judges a store's only server, and returns the verdict.
func (s *Store) review(ctx context.Context, accept bool) (v *verdict, err error) {
	err = s.doUnchecked(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		if v, err = s.admit(ctx, conn, accept); err != nil || !v.good() {
			return err
		}
		return s.tend(ctx, conn)
	})
	return v, err
}

// tend looks for changes on the server that open connections do not notice by themselves.
func (s *Store) tend(ctx context.Context, conn *pgx.Conn) error {
	if err := s.checkSettings(ctx, conn); err != nil {
		return err
	}
	if err := s.checkLogged(ctx, conn); err != nil {
		return err
	}
	if err := s.checkConnections(ctx, conn); err != nil {
		return err
	}
	return s.checkHorizon(ctx, conn)
}

// watch reviews the server of a store that is not part of a [Spread], until ctx ends. Such a store has
// no beat, because its process knows every commit.
func (s *Store) watch(ctx context.Context) {
	logged := false
	for wake.After(s.options.hooks.reviewEvery, ctx.Done()) {
		v, err := s.review(ctx, false)
		if err != nil {
			continue // Store.failed logs an outage
		}
		if v.good() {
			s.noteBeat(ctx, s.runOnce(ctx, s.checked(s.noteSynchronous)))
			s.sweep(ctx)
			s.tendKeyIndex(ctx)
		} else if !logged {
			s.options.Logger.ErrorContext(ctx, "cannot use the PostgreSQL server", slog.Any("err", s.objection(v)))
		}
		logged = !v.good()
	}
}
