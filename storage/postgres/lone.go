package postgres

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
)

// Timing of a single node's lock. The node regularly proves that it still holds the lock. A proof
// that times out counts as a loss, so a loss is noticed within proofEvery + proofTimeout.
//
// If the previous owner did not shut down cleanly, the next owner waits for takeoverDelay. By then
// a running owner has noticed the loss, and a suspended owner's last proof has expired. A proof is
// valid for trustTime, measured from the start of the proof. trustTime is a tenth shorter than
// takeoverDelay, to allow for clock drift.
const (
	proofEvery    = 500 * time.Millisecond
	proofTimeout  = 2 * time.Second
	takeoverDelay = proofEvery + proofTimeout + 500*time.Millisecond
	trustTime     = takeoverDelay - takeoverDelay/10
)

var errNotHeld = errors.New("postgres: the session does not hold the lock")

// A lockKeeper holds the advisory lock of a single node, on a dedicated connection.
type lockKeeper struct {
	store   *Store
	owner   [16]byte  // distinguishes this process from earlier owners
	mark    int64     // key of a lock shared by this lockKeeper's sessions; see terminateLostSessions
	conn    *pgx.Conn // owned by run
	group   sync.WaitGroup
	recheck chan struct{} // see suspect

	mu      sync.Mutex
	held    chan struct{} // closed while the lock is held
	lostErr error         // why the lock was lost or could not be reacquired
}

func newLockKeeper(s *Store) *lockKeeper {
	k := &lockKeeper{store: s, held: make(chan struct{}), recheck: make(chan struct{}, 1)}
	_, _ = rand.Read(k.owner[:]) // never fails (documented since Go 1.24)
	k.mark = s.advisory("owner " + hex.EncodeToString(k.owner[:]))
	return k
}

// start acquires the lock, waiting out a previous owner that did not shut down cleanly.
func (k *lockKeeper) start(ctx context.Context) error {
	ctx, cancel := k.store.bounded(ctx)
	defer cancel()
	if err := k.take(ctx); err != nil {
		return err
	}
	if err := k.prove(ctx); err != nil {
		closeConn(ctx, k.conn)
		if errors.Is(err, errNotHeld) {
			return fmt.Errorf("%w: it granted an advisory lock, but the session does not hold it: use a PostgreSQL server", ErrUnfit)
		}
		return k.store.explain(err)
	}
	close(k.held)
	k.group.Go(func() { k.run(k.store.quit) })
	return nil
}

func (k *lockKeeper) take(ctx context.Context) error {
	s := k.store
	ctx, cancel := context.WithTimeout(ctx, s.options.LockWait+takeoverDelay+s.options.Timeout)
	defer cancel()
	conn, err := s.dial(ctx, s.pool.Config().ConnConfig)
	if err != nil {
		return s.explain(err)
	}
	if err := k.lock(ctx, conn); err != nil {
		closeConn(ctx, conn)
		return err
	}
	k.conn = conn
	return nil
}

func (k *lockKeeper) lock(ctx context.Context, conn *pgx.Conn) error {
	s := k.store
	if err := s.afterConnect(ctx, conn); err != nil {
		return s.explain(err)
	}
	// Relax the timeouts on this connection, because it has to wait for the lock.
	wait := fmt.Sprint(s.options.LockWait.Milliseconds())
	if _, err := conn.Exec(ctx, `SELECT set_config('lock_timeout', $1, false), set_config('statement_timeout', '0', false)`, wait); err != nil {
		return s.explain(err)
	}
	key := s.advisory("lone node")
	if shared, err := k.shared(ctx, conn, key); err != nil {
		return s.explain(err)
	} else if shared {
		return fmt.Errorf("%w: schema %q of server %s is in use by the nodes of a cluster: join the cluster with Consul, or choose another schema with ?schema=NAME in the URL", ErrTaken, s.schema, s.where())
	}
	if !s.sessions.lock(conn) {
		return ErrClosed
	}
	if err := k.terminateLostSessions(ctx, conn); err != nil {
		return s.explain(err)
	}
	_, err := conn.Exec(ctx, `SELECT pg_advisory_lock($1)`, key)
	if sqlState(err) == codeLockNotAvailable {
		return fmt.Errorf("%w: schema %q of server %s%s: stop that node, or choose another schema with ?schema=NAME in the URL; nodes can share a store only if they use Consul", ErrTaken, s.schema, s.where(), k.holder(ctx, conn))
	}
	if err != nil {
		return s.explain(err)
	}
	return k.awaitPreviousOwner(ctx, conn)
}

// granted is a condition on pg_locks that selects the holders of advisory lock $1 in this
// database.
const granted = `locktype = 'advisory' AND granted
	AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
	AND classid::bigint = ($1::bigint >> 32) & 4294967295 AND objid::bigint = $1::bigint & 4294967295`

// terminateLostSessions terminates the sessions that this lockKeeper has abandoned but that are still
// open on the server. After a network outage, the server may learn of a closed connection only
// after a delay as long as the outage. If a proxy keeps its own connection to the server open, the
// server may never learn that the client has gone.
//
// The abandoned sessions are recognized by a shared advisory lock that, like the main lock, lasts
// as long as the session. A process ID would not do, because a pooler can give the same server process to
// another client. If the server does not let this role terminate sessions, the lockKeeper has
// to wait for the abandoned sessions to end.
func (k *lockKeeper) terminateLostSessions(ctx context.Context, conn *pgx.Conn) error {
	if _, err := conn.Exec(ctx, `SELECT pg_advisory_lock_shared($1)`, k.mark); err != nil {
		return err
	}
	const query = `SELECT count(*) FILTER (WHERE pg_terminate_backend(pid)) FROM pg_locks WHERE pid <> pg_backend_pid() AND ` + granted
	var ended int
	err := conn.QueryRow(ctx, query, k.mark).Scan(&ended)
	log := k.store.options.Logger
	switch {
	case refused(err):
		log.WarnContext(ctx, "this role may not terminate the node's disconnected PostgreSQL sessions; waiting for the server to drop them", slog.Any("err", err))
	case err != nil:
		return err
	case ended > 0:
		log.InfoContext(ctx, "terminated this node's disconnected PostgreSQL sessions", slog.Int("sessions", ended))
	}
	return nil
}

// shared reports whether members of a cluster hold the lock. A single node must not queue for the
// lock behind the members, because the server grants locks in order, and the waiting node would
// block every member that connects later.
func (k *lockKeeper) shared(ctx context.Context, conn *pgx.Conn, key int64) (has bool, err error) {
	const query = `SELECT EXISTS (SELECT FROM pg_locks WHERE mode = 'ShareLock' AND ` + granted + `)`
	err = conn.QueryRow(ctx, query, key).Scan(&has)
	return has, err
}

// awaitPreviousOwner waits until the previous owner must have noticed that it has lost the lock,
// unless that owner shut down cleanly. The previous owner stays recorded until the wait is over,
// so a node that is disconnected while waiting has to start the wait again.
func (k *lockKeeper) awaitPreviousOwner(ctx context.Context, conn *pgx.Conn) error {
	s := k.store
	var alone bool
	if err := conn.QueryRow(ctx, s.expand(`SELECT coalesce(owner = $1, true) FROM $meta`), k.owner[:]).Scan(&alone); err != nil {
		return s.explain(err)
	}
	if !alone {
		s.options.Logger.InfoContext(ctx, "previous node on this store was not stopped cleanly, delaying takeover", slog.Duration("delay", takeoverDelay))
		if !wake.After(takeoverDelay, ctx.Done()) {
			return ctx.Err()
		}
	}
	_, err := conn.Exec(ctx, s.expand(`UPDATE $meta SET owner = $1`), k.owner[:])
	return s.explain(withWarning(conn, err))
}

// holder describes the session that holds the lock.
func (k *lockKeeper) holder(ctx context.Context, conn *pgx.Conn) string {
	var who string
	const query = `SELECT format(' (held by server process %s, %s from %s since %s)', pid, application_name, coalesce(host(client_addr), 'a local socket'), backend_start)
	FROM pg_stat_activity WHERE pid IN (SELECT pid FROM pg_locks WHERE ` + granted + `) LIMIT 1`
	if err := conn.QueryRow(ctx, query, k.store.advisory("lone node")).Scan(&who); err != nil {
		return ""
	}
	return who
}

// run periodically verifies that the lock is still held, and reacquires the lock when it is lost.
func (k *lockKeeper) run(ctx context.Context) {
	defer k.release(ctx)
	for k.due(ctx) {
		err := k.prove(ctx)
		if err == nil || ctx.Err() != nil {
			continue
		}
		log := k.store.options.Logger
		log.ErrorContext(ctx, "lost the lock on the store, not serving until it is reacquired", slog.Any("err", err))
		k.mu.Lock()
		k.held, k.lostErr = make(chan struct{}), err
		k.mu.Unlock()
		k.store.locked.Store(false)
		k.store.options.OnLost(fmt.Errorf("%w: the lock was lost: %w", ErrUnavailable, err))
		k.store.pool.Reset() // the other connections were probably lost too
		closeConn(ctx, k.conn)
		k.conn = nil
		if !k.retake(ctx) {
			return
		}
		log.InfoContext(ctx, "reacquired the lock on the store")
		k.store.locked.Store(true)
		k.mu.Lock()
		close(k.held)
		k.mu.Unlock()
		k.suspect() // the node cannot serve until the next proof, so start a proof now
	}
}

// due waits until the next proof is due. The method returns false if ctx ends first.
func (k *lockKeeper) due(ctx context.Context) bool {
	wake.AfterOrSignal(proofEvery, k.recheck, ctx.Done())
	return ctx.Err() == nil
}

// suspect triggers an immediate proof, for example because another connection was lost.
func (k *lockKeeper) suspect() { wake.Signal(k.recheck) }

func (k *lockKeeper) retake(ctx context.Context) bool {
	var last string
	pauses := backoff.New(retryPause, retryPauseMax)
	for {
		err := k.take(ctx)
		if err == nil {
			return true
		}
		if text := err.Error(); ctx.Err() == nil && text != last {
			last = text
			k.mu.Lock()
			k.lostErr = err
			k.mu.Unlock()
			k.store.options.Logger.WarnContext(ctx, "cannot acquire the lock on the store, retrying", slog.Any("err", err))
		}
		if !pauses.Wait(ctx.Done()) {
			return false
		}
	}
}

// prove asks the server whether the session still holds the lock.
func (k *lockKeeper) prove(ctx context.Context) error {
	// Canceling the query would close the connection, which release needs.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), proofTimeout)
	defer cancel()
	if v := k.store.history.verdict.Load(); v.good() && succession(v.timeline, timelineOf(k.conn), true) == lostTimeline {
		return fmt.Errorf("%w: the lock is on the former primary", ErrTimeline)
	}
	var has bool
	until := k.store.options.Clock() + trustTime
	const query = `SELECT EXISTS (SELECT FROM pg_locks WHERE mode = 'ExclusiveLock' AND pid = pg_backend_pid() AND ` + granted + `)`
	if err := k.conn.QueryRow(ctx, query, k.store.advisory("lone node")).Scan(&has); err != nil {
		return err
	}
	if !has {
		return errNotHeld
	}
	k.store.options.OnProof(until)
	return nil
}

// wait blocks until the lock is held. The method returns ErrUnavailable after Options.Patience.
func (k *lockKeeper) wait(ctx context.Context) error {
	k.mu.Lock()
	held := k.held
	k.mu.Unlock()
	timeout := time.NewTimer(k.store.options.Patience)
	defer timeout.Stop()
	select {
	case <-held:
		return nil
	case <-timeout.C:
		k.mu.Lock()
		defer k.mu.Unlock()
		if errors.Is(k.lostErr, ErrUnavailable) {
			return k.lostErr
		}
		return fmt.Errorf("%w: the lock on the store was lost: %w", ErrUnavailable, k.lostErr)
	case <-ctx.Done():
		return ctx.Err()
	case <-k.store.quit.Done():
		return ErrClosed
	}
}

// stop waits until the method run has released the lock and exited.
func (k *lockKeeper) stop() { k.group.Wait() }

// release clears the recorded owner and closes the connection, so that the next owner need not
// wait.
func (k *lockKeeper) release(ctx context.Context) {
	if k.conn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), proofTimeout)
	defer cancel()
	disown := k.store.expand(`UPDATE $meta SET owner = NULL WHERE owner = $1`)
	_, _ = k.conn.Exec(ctx, disown, k.owner[:]) // if the statement fails, the next owner waits briefly
	closeConn(ctx, k.conn)
}

func closeConn(ctx context.Context, conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = conn.Close(ctx) // the connection is closed even on an error
}
