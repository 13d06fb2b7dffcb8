package postgres

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/quern-io/quern/internal/sys/wake"
)

const (
	// warmConns is the number of connections that a member opens in advance, for commits, raises
	// and reads. Opening a connection takes the server longer than the work done on that
	// connection, especially while a node is taking over shards.
	warmConns = 6
	// leanIdleTime is how long a lean pool keeps a connection that is not used.
	leanIdleTime = time.Minute
	// servingConns is the number of connections that shards need on a server: for reads, for commits, and
	// for a beat or a move.
	servingConns = maxReaders + 2
	// leanPause is the time between the connections that Store.makeLean opens.
	leanPause = 500 * time.Millisecond
)

// A pool holds the connections for calls to one server. The pool of a store's only server keeps
// connections ready. If there are several servers, a node has no shards on most of them, so their
// pools are lean: they open connections on demand, and close them when they are no longer used. An
// overbooked pool becomes lean too, so that idle nodes leave connections for the others.
type pool struct {
	current atomic.Pointer[pgxpool.Pool]
	// next is nil before Store.makeLean. Afterwards it is the lean pool, which becomes current.
	next    atomic.Pointer[pgxpool.Pool]
	lean    *pgxpool.Config
	leaning atomic.Bool // Store.makeLean has been called
	// overbooked is set once the pools of all nodes have exceeded a limit of the server.
	overbooked atomic.Bool
	// admitted is the number of connections that had been opened when Store.admitIdle last found none to admit.
	admitted int64
}

// open creates the pool without waiting for a connection. The argument "warm" says whether the
// pool keeps connections ready.
func (p *pool) open(ctx context.Context, cfg *pgxpool.Config, warm bool) error {
	cfg = cfg.Copy()
	if warm {
		// Keep at least one connection, so that an idle member still holds the shared lock; see
		// Store.share. With several servers, the connection for probes holds it.
		cfg.MinConns = max(cfg.MinConns, min(warmConns, cfg.MaxConns/2), 1)
	}
	next, err := pgxpool.NewWithConfig(ctx, cfg)
	if err == nil {
		p.current.Store(next)
	}
	return err
}

// leanConfig returns the configuration of a lean pool. The URL's pool_min_conns still applies.
func leanConfig(cfg *pgxpool.Config) *pgxpool.Config {
	cfg = cfg.Copy()
	cfg.MaxConnIdleTime = min(cfg.MaxConnIdleTime, leanIdleTime)
	cfg.HealthCheckPeriod = min(cfg.HealthCheckPeriod, leanIdleTime/4)
	return cfg
}

// makeLean replaces the pool by a lean one in the background, because a pgxpool.Pool cannot be reconfigured.
// Calls use the old connections until the given number of new ones is ready. Those are opened slowly, because
// all nodes replace their pools at the same time. Only the first call has an effect.
func (s *Store) makeLean(ctx context.Context, running *sync.WaitGroup, ready int32) {
	if s.pool.leaning.Swap(true) {
		return
	}
	next, err := pgxpool.NewWithConfig(s.quit, s.pool.lean.Copy())
	if err != nil {
		return // cannot happen, because the old pool has the same limits
	}
	s.pool.next.Store(next)
	running.Go(func() {
		if s.hasShards() {
			room := s.pool.lean.MaxConns - s.pool.current.Load().Stat().TotalConns() // both pools share the limit
			s.warm(ctx, next, min(ready, room), leanPause)
		}
		s.pool.current.Swap(next).Close()
	})
}

// expectShard opens the connections that this process's first shard on the server will need. It leaves
// one connection to other calls, and gives up soon, because the move also works without it.
func (s *Store) expectShard(ctx context.Context) error {
	current := s.pool.current.Load()
	if n := min(servingConns, s.pool.lean.MaxConns-1); current.Stat().TotalConns() < n && !s.hasShards() {
		soon, cancel := context.WithTimeout(ctx, s.options.Timeout/4)
		defer cancel()
		s.warm(soon, current, n, 0)
	}
	return ctx.Err()
}

// warm makes a pool have n admitted connections, and pauses before each. It holds each connection while it
// acquires the next. After a failure, calls open the remaining connections when they need them.
func (s *Store) warm(ctx context.Context, p *pgxpool.Pool, n int32, delay time.Duration) {
	if n == 0 || !wake.After(delay, ctx.Done()) {
		return
	}
	_ = s.runOnceOn(ctx, p, s.checked(func(ctx context.Context, _ *pgx.Conn) error {
		s.warm(ctx, p, n-1, delay)
		return nil
	}))
}

// admitIdle admits the connections that the pool has opened in advance, at the start or in place of old ones.
// Otherwise the first burst of calls, usually a move of shards, would wait for one admission after another.
// It must not be called concurrently. After a failure, calls admit the remaining connections.
func (s *Store) admitIdle(ctx context.Context) {
	current := s.pool.current.Load()
	stat := current.Stat()
	if stat.NewConnsCount() == s.pool.admitted { // looking at a connection keeps it from expiring as idle
		return
	}
	admit := s.checked(func(context.Context, *pgx.Conn) error { return nil })
	for range stat.MaxConns() {
		conn := s.acquireUnadmitted(ctx, current)
		if conn == nil {
			break
		}
		if s.runOnceOn(ctx, acquired{conn}, admit) != nil {
			return
		}
	}
	if stat.ConstructingConns() == 0 {
		s.pool.admitted = stat.NewConnsCount()
	}
}

// acquireUnadmitted acquires an idle connection that has not passed Store.admit, or returns nil.
func (s *Store) acquireUnadmitted(ctx context.Context, p *pgxpool.Pool) (found *pgxpool.Conn) {
	for _, conn := range p.AcquireAllIdle(ctx) {
		if found == nil && !s.admitted(conn.Conn()) {
			found = conn
		} else {
			conn.Release()
		}
	}
	return found
}

// acquired is a connSource for one use of a connection.
type acquired struct{ conn *pgxpool.Conn }

// Acquire returns the connection.
func (a acquired) Acquire(context.Context) (*pgxpool.Conn, error) { return a.conn, nil }

// Acquire is like pgxpool.Pool.Acquire.
func (p *pool) Acquire(ctx context.Context) (*pgxpool.Conn, error) {
	for {
		current := p.current.Load()
		if conn, err := current.Acquire(ctx); err == nil || p.current.Load() == current {
			return conn, condense(err)
		}
	}
}

// AcquireFunc is like pgxpool.Pool.AcquireFunc.
func (p *pool) AcquireFunc(ctx context.Context, f func(*pgxpool.Conn) error) error {
	conn, err := p.Acquire(ctx)
	if err != nil {
		return err
	}
	defer conn.Release()
	return f(conn)
}

// Config returns a copy of the configuration.
func (p *pool) Config() *pgxpool.Config { return p.current.Load().Config() }

// Reset closes all connections, but leaves the pool open.
func (p *pool) Reset() { p.each((*pgxpool.Pool).Reset) }

// Close waits until all connections have been released, and closes them.
func (p *pool) Close() { p.each((*pgxpool.Pool).Close) }

// each calls f for the current pool, and for the pool that is about to replace it.
func (p *pool) each(f func(*pgxpool.Pool)) {
	current := p.current.Load()
	f(current)
	if next := p.next.Load(); next != nil && next != current {
		f(next)
	}
}
