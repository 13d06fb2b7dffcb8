package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage"
)

const (
	// A cut is tried at most cutTries times. The time for which it may pause commits starts at
	// pauseLimit and doubles after every second try, and so stays below the commits' LockTimeout.
	cutTries = 6
	// snapshotIdle is how long a server keeps the snapshot of a process that has stopped reading.
	snapshotIdle = 5 * time.Minute
)

var (
	_ storage.Cutter = (*Store)(nil)
	_ storage.Cutter = (*Spread)(nil)
)

// Cut implements [storage.Cutter] with one snapshot. It does not delay any commit.
func (s *Store) Cut(ctx context.Context, read func(context.Context, storage.Frozen) error) error {
	return readCut(ctx, s.tryCut, read)
}

// Cut implements [storage.Cutter]. If the store has several servers, Cut pauses the commits of all processes
// while it takes a snapshot on each server. It returns ErrServer if a server that has shards is down.
func (s *Spread) Cut(ctx context.Context, read func(context.Context, storage.Frozen) error) error {
	return readCut(ctx, s.tryCut, read)
}

func (s *Store) tryCut(ctx context.Context, limit time.Duration) (cut, error) {
	c := cut{newSnapshot(s, firstServer)}
	return c, c.take(ctx, s.info.Shards, false, limit)
}

func (s *Spread) tryCut(ctx context.Context, limit time.Duration) (c cut, err error) {
	w, err := s.refresh(ctx)
	if err != nil {
		return nil, err
	}
	for shard := range s.info.Shards {
		if err := s.home(shard).problem(); err != nil {
			return nil, err
		}
	}
	for _, v := range w.servers {
		if store := v.store.Load(); store != nil && v.problem() == nil {
			c = append(c, newSnapshot(store, v.name))
		}
	}
	if len(c) == 0 {
		return nil, fmt.Errorf("%w: no server responds", ErrUnavailable)
	}
	return c, c.take(ctx, s.info.Shards, w.several(), limit)
}

// A cutter makes one try to take a cut, and pauses commits for at most the given time. It returns the snapshots that
// it has begun even if it fails.
type cutter func(ctx context.Context, limit time.Duration) (cut, error)

// takeCut calls try until it returns a cut.
func takeCut(ctx context.Context, try cutter) (cut, error) {
	for n := 0; ; n++ {
		limit := pauseLimit << (n / 2)
		c, err := try(ctx, limit)
		if err == nil {
			return c, nil
		}
		c.close(ctx)
		if len(c) == 0 || errors.Is(err, ErrClosed) || n+1 == cutTries || !wake.After(limit, ctx.Done()) {
			return nil, err
		}
	}
}

// readCut takes a cut, and reads its shards.
func readCut(ctx context.Context, try cutter, read func(context.Context, storage.Frozen) error) error {
	c, err := takeCut(ctx, try)
	if err != nil {
		return err
	}
	return c.each(ctx, func(ctx context.Context, n *snapshot) error { return n.read(ctx, read) })
}

// A cut is a snapshot on each server. All of them show the same moment.
type cut []*snapshot

// A snapshot is a transaction that reads one server as it was at one moment. It has its own connection,
// because it lasts long and changes the session's settings.
type snapshot struct {
	store *Store
	name  string
	conn  *pgx.Conn
	// shards holds the shards that are read from this server, without their Scan functions.
	shards []storage.Frozen
	homes  []homeRow // nil if the store has one server

	sending turnstile // guards conn while the snapshot is read
	mu      sync.Mutex
	waiting []*lookup // for the next round trip
}

func newSnapshot(store *Store, name string) *snapshot {
	return &snapshot{store: store, name: name, sending: make(turnstile, 1)}
}

// each runs f for all servers concurrently. The first error cancels the other calls, and is returned.
func (c cut) each(ctx context.Context, f func(context.Context, *snapshot) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var all sync.WaitGroup
	for _, n := range c {
		all.Go(func() {
			if err := f(ctx, n); err != nil {
				cancel(err)
			}
		})
	}
	all.Wait()
	return context.Cause(ctx)
}

func (c cut) close(ctx context.Context) {
	_ = c.each(ctx, func(ctx context.Context, n *snapshot) error {
		n.close(ctx)
		return nil
	})
}

// take starts the snapshots, and decides from which of them each shard is read. If the store has several
// servers, take pauses their commits for at most the given time.
func (c cut) take(ctx context.Context, shards uint32, several bool, limit time.Duration) error {
	if err := c.each(ctx, func(ctx context.Context, n *snapshot) error { return n.begin(ctx, several) }); err != nil {
		return err
	}
	if several {
		if err := c.synchronize(ctx, limit); err != nil {
			return err
		}
	}
	if err := c.each(ctx, func(ctx context.Context, n *snapshot) error { return n.list(ctx, several) }); err != nil {
		return err
	}
	return c.complete(shards)
}

// synchronize fixes the snapshots of all servers while no commit, raise or change of home is in progress
// on any of them. Each of those locks or changes a row of the table of shards, so a lock on that table holds
// them. The first query of a transaction fixes its snapshot, which outlasts the rollback that releases the lock.
func (c cut) synchronize(ctx context.Context, limit time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("no response within %v, which is how long a backup or an export may hold commits", limit))
	defer cancel()
	for _, statements := range []string{
		// With these timeouts, the servers release the lock even if this process freezes.
		fmt.Sprintf(`SAVEPOINT held; SET LOCAL lock_timeout = %d; SET LOCAL idle_in_transaction_session_timeout = %[1]d;
LOCK TABLE $shards IN EXCLUSIVE MODE`, limit.Milliseconds()),
		`SELECT 1`,
		`ROLLBACK TO SAVEPOINT held`,
	} {
		errs := make([]error, len(c))
		var all sync.WaitGroup
		for i, n := range c {
			all.Go(func() { errs[i] = n.exec(ctx, statements) })
		}
		all.Wait()
		if errors.Join(errs...) != nil {
			return errors.Join(errs...)
		}
	}
	return nil
}

// complete checks that the snapshots have every shard once. A shard that has left one server but has not
// arrived at the next is added to the first one, which keeps the shard's records until the arrival.
func (c cut) complete(shards uint32) error {
	count := make([]int, shards)
	for _, n := range c {
		for _, f := range n.shards {
			count[f.Shard]++
		}
	}
	for shard := range shards {
		if count[shard] == 0 {
			if source := c.leftFrom(shard); source != nil {
				h := source.homes[shard]
				source.shards = append(source.shards, storage.Frozen{Shard: shard, Epoch: uint64(h.Epoch), Time: h.Time})
				continue
			}
		}
		if count[shard] != 1 {
			return fmt.Errorf("%w: %d of the servers that respond have shard %d; see quern store status", ErrUnavailable, count[shard], shard)
		}
	}
	return nil
}

// leftFrom returns the server that a shard has left in its latest generation, if the shard's next home is
// still waiting for it. Otherwise it returns nil.
func (c cut) leftFrom(shard uint32) *snapshot {
	if c[0].homes == nil {
		return nil
	}
	source := slices.MaxFunc(c, func(a, b *snapshot) int { return cmp.Compare(a.homes[shard].Generation, b.homes[shard].Generation) })
	left := source.homes[shard]
	awaited := slices.ContainsFunc(c, func(target *snapshot) bool {
		return target.name == left.Home && target.homes[shard].Generation == left.Generation-1
	})
	if !left.Copy || !awaited {
		return nil
	}
	return source
}

// call runs f with the store's timeout, unless the store is closed. It names the server in any error.
func (n *snapshot) call(ctx context.Context, f func(ctx context.Context) error) error {
	if err := n.store.begin(ctx); err != nil {
		return fmt.Errorf("snapshot of %s: %w", n.name, cmp.Or(context.Cause(ctx), err))
	}
	defer n.store.working.done()
	if lag := n.store.options.hooks.cutLag; lag != nil {
		lag(n.name)
	}
	bounded, release := n.store.bounded(ctx)
	defer release()
	bounded, cancel := context.WithTimeout(bounded, n.store.options.Timeout)
	defer cancel()
	err := f(bounded)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return fmt.Errorf("snapshot of %s: %w", n.name, n.store.explain(err))
}

func (n *snapshot) exec(ctx context.Context, statements string) error {
	return n.call(ctx, func(ctx context.Context) error { return n.conn.PgConn().Exec(ctx, n.store.expand(statements)).Close() })
}

// begin connects and starts the transaction, without fixing its snapshot. It does not take a connection from
// the pool, which could not replace that connection while the server rejects logins.
func (n *snapshot) begin(ctx context.Context, several bool) error {
	statements := fmt.Sprintf(`%s; SET LOCAL idle_in_transaction_session_timeout = %d; %s`, beginSnapshot, snapshotIdle.Milliseconds(), lockTables)
	if !n.store.bare.Load() {
		statements += `; LOCK TABLE $commits IN ACCESS SHARE MODE`
	}
	if several {
		statements += `; LOCK TABLE $homes IN ACCESS SHARE MODE`
	}
	return n.call(ctx, func(ctx context.Context) (err error) {
		if n.conn, err = n.store.dial(ctx, n.store.pool.Config().ConnConfig); err != nil {
			return err
		}
		if err := n.store.afterConnect(ctx, n.conn); err != nil {
			return err
		}
		return n.store.checked(func(ctx context.Context, conn *pgx.Conn) error {
			return conn.PgConn().Exec(ctx, n.store.expand(statements)).Close()
		})(ctx, n.conn)
	})
}

// list reads the rows of the server's shards. It fails if the server may have lost commits, because the
// backups of such a server must not displace earlier ones.
func (n *snapshot) list(ctx context.Context, several bool) error {
	return n.call(ctx, func(ctx context.Context) (err error) {
		var shard uint32
		var epoch, time int64
		query := `SELECT shard, epoch, ` + n.store.shardTime() + ` FROM $shards s WHERE shard >= 0 AND shard < $1 ORDER BY shard`
		rows, _ := n.conn.Query(ctx, n.store.expand(query), n.store.info.Shards) // ForEachRow returns the error
		_, err = pgx.ForEachRow(rows, []any{&shard, &epoch, &time}, func() error {
			n.shards = append(n.shards, storage.Frozen{Shard: shard, Epoch: uint64(epoch), Time: time})
			return n.store.checkClaim(shard, uint64(epoch), 0, timelineOf(n.conn))
		})
		if err == nil && several {
			n.homes, err = n.store.readHomes(ctx, n.conn)
		}
		return err
	})
}

// read passes each of the server's shards to f, and then ends the snapshot.
func (n *snapshot) read(ctx context.Context, f func(context.Context, storage.Frozen) error) error {
	defer n.close(ctx)
	for _, frozen := range n.shards {
		frozen.Scan = func(yield func(key, value []byte) bool) error {
			return scanPages(ctx, frozen.Shard, &span{}, n.fetch, yield)
		}
		if err := f(ctx, frozen); err != nil {
			return err
		}
	}
	return nil
}

// fetch runs a lookup of keys or of a page. Concurrent calls share a round trip, and fail together.
func (n *snapshot) fetch(ctx context.Context, l *lookup) error {
	l.done = make(chan struct{})
	n.mu.Lock()
	n.waiting = append(n.waiting, l)
	n.mu.Unlock()
	select {
	case <-l.done:
	case n.sending <- struct{}{}:
		n.sendWaiting(ctx)
		n.sending.leave()
	}
	return l.err
}

func (n *snapshot) sendWaiting(ctx context.Context) {
	n.mu.Lock()
	group := n.waiting
	n.waiting = nil
	n.mu.Unlock()
	if group == nil {
		return
	}
	err := n.call(ctx, func(ctx context.Context) error {
		var b pgx.Batch
		n.store.queueKeys(&b, group)
		for _, l := range group {
			if l.limit > 0 {
				n.store.queuePage(&b, l)
			}
		}
		return n.conn.SendBatch(ctx, &b).Close()
	})
	for _, l := range group {
		l.err = err
		close(l.done)
	}
}

func (n *snapshot) close(ctx context.Context) {
	if n.conn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), endTimeout)
	defer cancel()
	_ = n.conn.Close(ctx) // the transaction has only read
}
