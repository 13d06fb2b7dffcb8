package postgres

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage"
)

const (
	maxServers = storage.MaxLanes
	// A server is probed every probeEvery. After a call has failed, and while the server is down, it
	// is probed more often.
	probeEvery      = time.Second
	probeAfterError = 50 * time.Millisecond
	probeWhileDown  = 250 * time.Millisecond
	// A server is down if it fails probeTries tries, or does not respond within probeTimeout.
	probeTries   = 3
	probeTimeout = 3 * time.Second
)

// A server is this process's connection to one server of a Spread. While the server is down, calls
// fail immediately, so that they do not occupy goroutines that other servers' shards need.
type server struct {
	spread    *Spread
	name, url string
	log       *slog.Logger
	store     atomic.Pointer[Store] // nil until the URL has been parsed
	lane      atomic.Int32
	// known is the highest beat whose commit was acknowledged, to this process or to one that recorded it
	// on a server.
	known  atomic.Int64
	waited int64                     // the beat that the watcher saw one interval ago; only the watcher uses it
	homes  atomic.Pointer[[]homeRow] // the server's table of homes at the last probe
	listed atomic.Int64              // the version of the server's list at the last probe

	probed  chan struct{} // closed after the first probe
	failing chan struct{} // tells the watcher that a call has failed
	// The context life ends when the server is removed or the Spread is closed.
	life context.Context // it lasts as long as the server
	end  context.CancelFunc

	probing turnstile // guards homesRead
	// homesRead identifies the state of the table of homes, and the list with which it was read.
	homesRead [3]int64

	mu sync.Mutex
	// The context up is canceled while the server is down, with the reason as its cause. It is nil
	// before the first probe.
	up   context.Context // it cancels calls
	fail context.CancelCauseFunc
}

// A turnstile is a mutex for which a caller waits only until its context ends.
type turnstile chan struct{}

func (t turnstile) enter(ctx context.Context) error {
	select {
	case t <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (t turnstile) leave() { <-t }

func newServer(s *Spread, name, url string) *server {
	v := &server{
		spread: s, name: name, url: url, log: s.options.Logger.With(slog.String("store_server", name)),
		probed: make(chan struct{}), failing: make(chan struct{}, 1), probing: make(turnstile, 1),
	}
	v.life, v.end = context.WithCancel(s.quit)
	return v
}

// takeOver continues with the connections that the Spread used before it had a list of servers.
func (v *server) takeOver(only *server) {
	store := only.store.Load()
	v.store.Store(store)
	store.server.Store(v)
	v.report(nil)
	store.makeLean(v.life, &v.spread.running, servingConns)
}

// call runs f, and cancels it if the server goes down. It returns ErrServer if the server is down.
func (v *server) call(ctx context.Context, f func(ctx context.Context, store *Store) error) error {
	if store := v.store.Load(); store != nil && store.server.Load() == nil {
		return f(ctx, store) // no other server's shards could be delayed
	}
	select {
	case <-v.probed:
	case <-ctx.Done():
		return ctx.Err()
	}
	v.mu.Lock()
	up := v.up
	v.mu.Unlock()
	if up.Err() != nil {
		return context.Cause(up)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(up, func() { cancel(context.Cause(up)) })()
	return f(ctx, v.store.Load())
}

// inTransaction is like server.call for one transaction.
func (v *server) inTransaction(ctx context.Context, f func(ctx context.Context, store *Store, tx pgx.Tx) error) error {
	return v.call(ctx, func(ctx context.Context, store *Store) error {
		return store.inTransaction(ctx, func(ctx context.Context, tx pgx.Tx) error { return f(ctx, store, tx) })
	})
}

// problem returns the reason why the server is down, or nil if it is not known to be down.
func (v *server) problem() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.up == nil {
		return nil
	}
	return context.Cause(v.up)
}

// A downError is the reason why a server is down.
type downError struct{ error }

// Unwrap returns the reason.
func (e *downError) Unwrap() error { return e.error }

// Logged tells callers that the store has logged the outage, so they need not log each failed call.
func (*downError) Logged() bool { return true }

// report records that the server is down for the given reason, or that it is up.
func (v *server) report(reason error) (changed bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.up == nil {
		defer close(v.probed)
	}
	wasDown := v.up != nil && v.up.Err() != nil
	if v.up == nil || wasDown {
		v.up, v.fail = context.WithCancelCause(context.Background())
	}
	if reason != nil {
		v.fail(&downError{fmt.Errorf("%w %s: %w", ErrServer, v.name, reason)})
	}
	return wasDown != (reason != nil)
}

// suspect brings the next probe forward if a try has failed for a reason that may be the server's.
func (v *server) suspect(err error) {
	if err == nil || isRowError(err) || refused(err) || errors.Is(err, errOvertaken) {
		return
	}
	wake.Signal(v.failing)
}

// watch probes the server until the server's life ends.
func (v *server) watch() {
	defer v.spread.options.Metrics.UnregisterMetric(v.spread.measure(v.name))
	for ctx := v.life; ctx.Err() == nil; {
		v.probe(ctx)
		if ctx.Err() != nil || v.problem() != nil {
			wake.After(probeWhileDown, ctx.Done())
			continue
		}
		v.beat(ctx)
		wake.After(probeAfterError, ctx.Done())
		timer := time.NewTimer(probeEvery - probeAfterError)
		select {
		case <-timer.C:
		case <-v.failing:
		case <-ctx.Done():
		}
		timer.Stop()
	}
}

// beat increases the server's beat, unless another process has done so since the last call, and records
// the acknowledged beats of all servers. It then sweeps the server.
func (v *server) beat(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, probeEvery)
	defer cancel()
	store := v.store.Load()
	read := store.history.read.Load()
	if read == v.waited {
		seen := make(map[string]int64)
		for _, other := range v.spread.view.Load().servers {
			seen[other.name] = other.known.Load()
		}
		beat := store.beat(ctx, seen)
		v.observe(beat)
		read = max(read, beat)
	} else {
		store.noteBeat(ctx, nil) // another process has succeeded
	}
	v.waited = read
	store.sweep(ctx)
}

// observe records that a beat was acknowledged.
func (v *server) observe(beat int64) {
	for known := v.known.Load(); beat > known && !v.known.CompareAndSwap(known, beat); {
		known = v.known.Load()
	}
}

// probe finds out whether the server is up, and exchanges the list and the homes with it.
func (v *server) probe(ctx context.Context) {
	if v.probing.enter(ctx) != nil {
		return
	}
	defer v.probing.leave()
	err := v.connect()
	if err == nil {
		err = v.examine(ctx)
	}
	if ctx.Err() != nil || v.life.Err() != nil {
		return
	}
	if store := v.store.Load(); store != nil && err != nil && v.problem() == nil {
		store.pool.Reset() // the idle connections may stay silent after the server has recovered
	}
	v.announce(ctx, err)
}

// announce is like server.report, but also logs a change.
func (v *server) announce(ctx context.Context, reason error) {
	switch {
	case !v.report(reason):
	case reason != nil:
		v.log.WarnContext(ctx, "cannot use a PostgreSQL server, so its shards are unavailable", slog.Any("err", reason))
	default:
		v.log.InfoContext(ctx, "a PostgreSQL server can be used again")
	}
}

// connect creates the server's pool if there is none yet. Creating the pool fails, for example, while
// a certificate file that the URL names is missing on this machine.
func (v *server) connect() error {
	if v.store.Load() != nil || v.life.Err() != nil {
		return v.life.Err()
	}
	o := v.spread.options
	o.URL, o.Logger = v.url, v.log
	for _, own := range splitURLs(v.spread.options.URL) {
		if public, _ := withoutPassword(own); sameURL(public, v.url) {
			o.URL = own
		}
	}
	if err := o.checkAdded(); err != nil {
		return err
	}
	store, err := newStore(v.life, o, v)
	if err == nil {
		v.store.Store(store)
	}
	return err
}

// checkAdded validates the URL of a server that is not the one through which the store was opened.
func (o Options) checkAdded() error {
	if _, _, err := o.parse(); err != nil {
		return err
	}
	if o.Secure && !o.secured() {
		return fmt.Errorf("%w: secure mode requires TLS to every PostgreSQL server, with a verified certificate: use sslmode=verify-full in the URL, or set PGSSLMODE", ErrURL)
	}
	return nil
}

// examine makes the queries of a probe.
func (v *server) examine(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, v.spread.options.hooks.probeTimeout)
	defer cancel()
	store := v.store.Load()
	for range probeTries {
		err = store.runOnceOn(ctx, store.probes, func(ctx context.Context, conn *pgx.Conn) error {
			found, err := store.admit(ctx, conn, false)
			if err != nil {
				return err
			}
			if err := store.objection(found); err != nil {
				return err
			}
			if err := store.tend(ctx, conn); err != nil {
				return err
			}
			return v.exchange(ctx, store, conn)
		})
		if err == nil || ctx.Err() != nil || store.settled(err) {
			break
		}
	}
	return store.explain(err)
}

// exchange gives the newer list to whichever side has the older one, and reads the table of homes if
// that table has changed.
func (v *server) exchange(ctx context.Context, store *Store, conn *pgx.Conn) error {
	const query = `SELECT (SELECT version FROM $list), coalesce(sum(generation), 0)::bigint, count(*) FILTER (WHERE copy) FROM $homes`
	var version int64
	var state [3]int64
	if err := conn.QueryRow(ctx, store.expand(query)).Scan(&version, &state[0], &state[1]); err != nil {
		return err
	}
	s := v.spread
	switch own := s.view.Load().list; {
	case version > own.Version:
		l, err := store.readList(ctx, conn)
		if err != nil {
			return err
		}
		s.adopt(l, v.name)
	case version < own.Version:
		if _, err := store.writeList(ctx, conn, own); err != nil {
			return err
		}
		version = own.Version
	}
	v.listed.Store(version)
	w := s.view.Load()
	state[2] = w.list.Version
	if state == v.homesRead {
		return nil
	}
	homes, err := store.readHomes(ctx, conn)
	if err != nil {
		return err
	}
	for _, h := range homes {
		if w.list.isRemoved(h.Home) {
			s.places[h.Shard].learnRemoved(h.Generation)
		} else {
			s.places[h.Shard].learn(h.Generation, w.named(h.Home))
		}
	}
	v.homesRead = state
	v.homes.Store(&homes)
	return nil
}

// hasCopy reports whether the last probe found an obsolete or unfinished copy of a shard.
func (v *server) hasCopy(shard uint32) bool {
	homes := v.homes.Load()
	return homes != nil && (*homes)[shard].Copy
}

// retire disconnects from a server that was removed from the list.
func (v *server) retire() {
	v.end()
	v.report(errors.New("it was removed from the store"))
	ctx, cancel := context.WithTimeout(v.spread.quit, probeTimeout)
	defer cancel()
	_ = v.close(ctx) // the server has no shards, so no call in progress can succeed
}

// close must be called after the server's life has ended.
func (v *server) close(ctx context.Context) error {
	v.probing <- struct{}{} // a probe may be creating the pool
	store := v.store.Load()
	v.probing.leave()
	defer v.report(ErrClosed)
	if store == nil {
		return nil
	}
	return store.Close(ctx)
}
