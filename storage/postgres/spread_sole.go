package postgres

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	// vettedKey is the key in a connection's custom data that marks a connection that sole.vetted has checked.
	vettedKey = "quern vetted"
	// A process holds the advisory lock doubtLock while it doubts the server. It holds acceptLock while it
	// waits for all processes to accept the loss. Both locks are shared.
	doubtLock, acceptLock = "doubt", "accept"
	// othersDoubt is the verdict of a process that has found another one holding doubtLock.
	othersDoubt = "a node has found that it may lack commits"
	// acceptPoll is how often sole.accept checks whether any process still has doubts.
	acceptPoll = 100 * time.Millisecond
)

// A sole decides whether this process may use the only server of a store. Such a store has no table for the
// server's history, so each process judges the server by what it remembers, and the processes exchange their
// verdicts through advisory locks. A process that starts trusts the server.
type sole struct {
	server *server
	store  *Store
	trust  atomic.Pointer[trust] // replaced only inside judging
	// behind is set if a call has found a lower epoch than expected. That is no proof of a loss, because a
	// read may have been overtaken by a raise.
	behind atomic.Bool

	judging    turnstile
	conferring turnstile // guards doubtLock
}

// trust is an immutable verdict on a server.
type trust struct {
	met         bool   // the server has been checked
	timeline    string // the last timeline that is known to have all commits
	synchronous bool   // at the last check on that timeline, commits waited for a standby
	// continued is set if this process has continued after a failover, so the doubts of others apply to it.
	continued bool
	lost      string // why the server may have lost commits, or empty
}

func newSole(v *server, store *Store) *sole {
	o := &sole{server: v, store: store, judging: make(turnstile, 1), conferring: make(turnstile, 1)}
	o.trust.Store(new(trust))
	return o
}

// vetted returns a function that judges the server before it runs f on a new connection. It runs f whatever
// the verdict is, because calls ask sole.check for each shard.
func (o *sole) vetted(f func(context.Context, *pgx.Conn) error) func(context.Context, *pgx.Conn) error {
	return func(ctx context.Context, conn *pgx.Conn) error {
		if data := conn.PgConn().CustomData(); data[vettedKey] == nil {
			if _, err := o.judge(ctx, conn, true); err != nil {
				return err
			}
			data[vettedKey] = true
		}
		return f(ctx, conn)
	}
}

// check implements Store.checkClaim.
func (o *sole) check(shard uint32, stored, used uint64, timeline string) error {
	switch t, raised := o.trust.Load(), o.server.acknowledged(shard).epoch; {
	case t.lost != "":
		return o.server.lostError(t.lost)
	case t.timeline != timeline:
		return fmt.Errorf("%w: a call reached timeline %q, but the server is now on timeline %q", ErrTimeline, timeline, t.timeline)
	case stored < raised:
		o.behind.Store(true)
		return fmt.Errorf("%w: shard %d has epoch %d, but this node raised it to %d", ErrBackwards, shard, stored, raised)
	default:
		return o.server.checkEpoch(shard, used)
	}
}

// revise lets f change a copy of the verdict, which replaces the verdict unless f fails.
func (o *sole) revise(ctx context.Context, f func(ctx context.Context, t *trust) error) (*trust, error) {
	if err := o.judging.enter(ctx); err != nil {
		return nil, err
	}
	defer o.judging.leave()
	// Every new connection waits for the turnstile, so a silent connection must not hold it for long.
	ctx, cancel := context.WithTimeout(ctx, o.store.options.hooks.probeTimeout)
	defer cancel()
	t := *o.trust.Load()
	if err := f(ctx, &t); err != nil {
		return nil, err
	}
	if o.trust.Swap(&t).lost == "" && t.lost != "" {
		o.server.spread.wake() // so that the other processes learn of the doubt soon
	}
	return &t, nil
}

// judge returns the verdict on the server behind a connection. It looks for missing commits if the timeline
// has changed or thorough is set.
func (o *sole) judge(ctx context.Context, conn *pgx.Conn, thorough bool) (*trust, error) {
	return o.revise(ctx, func(ctx context.Context, t *trust) (err error) {
		if t.lost != "" {
			return nil
		}
		var waits bool
		if err := conn.QueryRow(ctx, `SELECT `+synchronous).Scan(&waits); err != nil {
			return err
		}
		timeline := timelineOf(conn)
		changed := t.met && timeline != t.timeline
		if changed || thorough && t.met {
			if t.lost, err = o.server.missingCommit(ctx, o.store, conn); err != nil || t.lost != "" {
				return err
			}
		}
		if changed {
			if t.lost = succession(t.timeline, timeline, t.synchronous); t.lost != "" {
				return nil
			}
			if doubted, accepted, err := o.locks(ctx, conn); err != nil || doubted && !accepted {
				t.lost = othersDoubt
				return err
			}
			t.continued = true
			o.server.logPromotion(ctx, timeline)
		}
		t.met, t.timeline, t.synchronous = true, timeline, waits
		return nil
	})
}

// review judges the server, exchanges verdicts with the other processes, and reports the result as the
// server's problem. If thorough is set, it also looks for problems of which there is no sign yet.
func (o *sole) review(ctx context.Context, thorough bool) error {
	thorough = o.behind.Swap(false) || thorough
	if err := o.conferring.enter(ctx); err != nil {
		return err
	}
	defer o.conferring.leave()
	var lost string
	err := o.store.do(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		t, err := o.judge(ctx, conn, thorough)
		if err == nil && (thorough || t.continued || t.lost != "" || o.server.problem() != nil) {
			lost, err = o.confer(ctx, conn)
		}
		return err
	})
	if err != nil {
		return err
	}
	if lost == "" {
		o.server.announce(ctx, nil)
		return nil
	}
	o.server.announce(ctx, o.server.lostError(lost))
	if o.trust.Load().lost == "" {
		return nil
	}
	// The lock is requested at every review, because the connection may have been replaced.
	return o.store.attemptOn(ctx, o.store.probes, func(ctx context.Context, conn *pgx.Conn) error { return o.hold(ctx, conn, doubtLock) })
}

// confer adopts the doubts of other processes, or an operator's acceptance of the loss. It returns the
// reason why any process doubts the server, or "".
func (o *sole) confer(ctx context.Context, conn *pgx.Conn) (lost string, err error) {
	t, err := o.revise(ctx, func(ctx context.Context, t *trust) error {
		doubted, accepted, err := o.locks(ctx, conn)
		switch {
		case err != nil:
			return err
		case accepted && t.lost != "":
			o.server.voidStates(ctx)
			o.store.probes.Reset()                            // releases doubtLock
			*t = trust{met: true, timeline: timelineOf(conn)} // the next review finds out whether commits wait
		case accepted:
			t.continued = false
		case doubted && t.continued && t.lost == "":
			t.lost = othersDoubt
		case doubted:
			lost = othersDoubt
		}
		return nil
	})
	if err == nil && t.lost != "" {
		lost = t.lost
	}
	return lost, err
}

// hold takes a shared advisory lock until the connection is closed.
func (o *sole) hold(ctx context.Context, conn *pgx.Conn, lock string) error {
	_, err := conn.Exec(ctx, `SELECT pg_advisory_lock_shared($1)`, o.store.advisory(lock))
	return err
}

// locks reports whether any session holds doubtLock, and whether any holds acceptLock.
func (o *sole) locks(ctx context.Context, conn *pgx.Conn) (doubted, accepted bool, err error) {
	const query = `SELECT coalesce(bool_or(key = $1), false), coalesce(bool_or(key = $2), false)
	FROM (SELECT classid::bigint << 32 | objid::bigint AS key FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1
	AND database = (SELECT oid FROM pg_database WHERE datname = current_database())) AS held`
	err = conn.QueryRow(ctx, query, o.store.advisory(doubtLock), o.store.advisory(acceptLock)).Scan(&doubted, &accepted)
	if refusedFor(err, classBadStatement, classNotSupported) {
		err = nil // a compatible database may not list its locks, so each process decides alone
	}
	return doubted, accepted, err
}

// accept implements [Spread.Accept]. It returns when no process that is connected to the server has doubts.
func (o *sole) accept(ctx context.Context) error {
	if o.server.problem() == nil {
		return o.server.nothingLost()
	}
	ctx, cancel := context.WithTimeout(ctx, o.store.options.Timeout)
	defer cancel()
	conn, err := o.store.dial(ctx, o.store.pool.Config().ConnConfig)
	if err != nil {
		return o.store.explain(err)
	}
	defer func() { _ = conn.Close(ctx) }() // the session ends in any case
	if !o.store.sessions.lock(conn) {
		return ErrClosed
	}
	err = o.hold(ctx, conn, acceptLock)
	for doubted := true; err == nil && doubted; {
		if err = o.review(ctx, true); err == nil {
			doubted, _, err = o.locks(ctx, conn)
		}
		if err == nil && doubted && !pause(ctx, acceptPoll) {
			err = ctx.Err()
		}
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%w %s: not every node has accepted the loss yet; run the command again: %w", ErrServer, o.server.name, err)
	}
	if err == nil && o.trust.Load().lost != "" {
		return fmt.Errorf("%w: the nodes cannot read pg_locks, through which they learn of the acceptance; restart the nodes instead", ErrChange)
	}
	return o.store.explain(err)
}
