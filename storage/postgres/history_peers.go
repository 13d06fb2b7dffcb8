package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/sys/wake"
)

// Members whose store is bare do not use historyTable. Shared advisory locks carry verdicts to and from them.
const (
	equippedLock = "equipped" // held by each connection of the other members
	doubtLock    = "doubt"    // held by a member whose verdict is a loss
	acceptLock   = "accept"   // held while an operator accepts the loss
)

// acceptPoll is how often server.acceptOnly checks whether any process still has doubts.
const acceptPoll = 100 * time.Millisecond

// peers is what the advisory locks show about the members that are connected to a server.
type peers struct {
	doubt, accept bool // a session holds the lock of that name
	unequipped    bool // some member may ignore historyTable and the table of commits
}

func (s *Store) readPeers(ctx context.Context, conn *pgx.Conn) (p peers, err error) {
	if s.options.Cluster == "" {
		return p, nil
	}
	const query = `SELECT coalesce(bool_or(key = $1), false), coalesce(bool_or(key = $2), false),
	count(*) FILTER (WHERE key = $3) > count(*) FILTER (WHERE key = $4)
	FROM (SELECT classid::bigint << 32 | objid::bigint AS key FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1
	AND database = (SELECT oid FROM pg_database WHERE datname = current_database())) AS held`
	p.unequipped = true
	err = conn.QueryRow(ctx, query, s.advisory(doubtLock), s.advisory(acceptLock), s.advisory("lone node"), s.advisory(equippedLock)).
		Scan(&p.doubt, &p.accept, &p.unequipped)
	return p, s.optional(ctx, err, "lost commits that a node without the table of the history finds do not stop this node", "SELECT ON pg_locks")
}

// hold takes a shared advisory lock until the connection is closed.
func (s *Store) hold(ctx context.Context, conn *pgx.Conn, lock string) error {
	_, err := conn.Exec(ctx, `SELECT pg_advisory_lock_shared($1)`, s.advisory(lock))
	return err
}

// review judges a store's only server, reports the result as the server's problem, and passes a loss on to
// the members that do not read the server's row.
func (v *server) review(ctx context.Context, accept bool) error {
	if err := v.probing.enter(ctx); err != nil {
		return err
	}
	defer v.probing.leave()
	store := v.store.Load()
	found, err := store.review(ctx, accept)
	if err != nil || found.table == serverTable {
		return err
	}
	v.announce(ctx, store.objection(found))
	if found.lost == "" {
		store.probes.Reset() // releases doubtLock
		return nil
	}
	// The lock is requested at every review, because the connection may have been replaced.
	return store.runOnceOn(ctx, store.probes, func(ctx context.Context, conn *pgx.Conn) error {
		others, err := store.readPeers(ctx, conn)
		if err != nil || !others.unequipped || differ(timelineOf(conn), found.timeline) {
			return err
		}
		return store.hold(ctx, conn, doubtLock)
	})
}

// acceptOnly implements [Spread.Accept] for a store's only server. It returns when no process holds doubtLock.
func (v *server) acceptOnly(ctx context.Context) error {
	store := v.store.Load()
	ctx, cancel := context.WithTimeout(ctx, store.options.Timeout)
	defer cancel()
	conn, err := store.dial(ctx, store.pool.Config().ConnConfig)
	if err != nil {
		return store.explain(err)
	}
	defer closeConn(ctx, conn)
	if !store.sessions.lock(conn) {
		return ErrClosed
	}
	others, err := store.readPeers(ctx, conn)
	if err != nil {
		return store.explain(err)
	}
	if v.problem() == nil && !others.doubt {
		return nothingLost(v.name)
	}
	if err = store.hold(ctx, conn, acceptLock); err == nil {
		err = v.review(ctx, true)
	}
	for err == nil {
		if others, err = store.readPeers(ctx, conn); err == nil && !others.doubt {
			return nil
		}
		wake.After(acceptPoll, ctx.Done())
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%w %s: not every node has accepted the loss yet; run the command again: %w", ErrServer, v.name, err)
	}
	return store.explain(err)
}
