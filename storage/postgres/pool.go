package postgres

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	// warmConns is the number of connections that a member opens in advance, for commits, raises
	// and reads. Opening a connection takes the server longer than the work done on that
	// connection, especially while a node is taking over shards.
	warmConns = 6
	// leanIdleTime is how long a lean pool keeps a connection that is not used.
	leanIdleTime = time.Minute
)

// A pool holds the connections for calls to one server. The pool of a store's only server keeps
// connections ready. If there are several servers, a node has no shards on most of them, so their
// pools are lean: they open connections on demand, and close them when they are no longer used.
type pool struct {
	current atomic.Pointer[pgxpool.Pool]
	lean    *pgxpool.Config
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

// makeLean replaces the connections by those of a lean pool, because a pgxpool.Pool cannot be
// reconfigured. It waits for the calls that use the old connections, and must not run
// concurrently with Close.
func (p *pool) makeLean(ctx context.Context) {
	if old := p.current.Load(); p.open(ctx, p.lean, false) == nil { // the old pool's limits were valid
		old.Close()
	}
}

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
func (p *pool) Reset() { p.current.Load().Reset() }

// Close waits until all connections have been released, and closes them.
func (p *pool) Close() { p.current.Load().Close() }
