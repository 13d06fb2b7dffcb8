package postgres

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	// oldHorizon is the age, in transactions, beyond which a snapshot makes commits leave the shards' rows alone.
	oldHorizon = 64
	// standbyDelay is how long a standby must have been behind for that. An idle one reports its horizon every 10 s.
	standbyDelay = 15 * time.Second
	// sweepRows limits the rows that one sweep deletes.
	sweepRows = 20_000
)

// times decides where commits record their shards' times; see "Times" in the package documentation.
type times struct {
	appending atomic.Bool  // every commit adds a row to the table of commits
	blocking  atomic.Bool  // a session of this server has an old snapshot, for which a concurrent build of an index would wait
	horizon   atomic.Int64 // the oldest transaction whose row versions the server keeps
	swept     atomic.Int64 // the horizon at the last sweep
	clean     atomic.Bool  // this process has added no row since a sweep that left nothing to delete

	mu sync.Mutex
	// recent has the server's position at each check, from the last one that is at least standbyDelay old.
	recent []position
}

// A position is the number that the server's next transaction had at some time.
type position struct {
	at   time.Time
	next int64
}

// advance notes the server's current position. It returns the number of transactions since the time standbyDelay ago, or
// math.MaxInt64 if that is not known yet.
func (t *times) advance(now position) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.recent = append(t.recent, now)
	expired := func(p position) bool { return now.at.Sub(p.at) >= standbyDelay }
	for len(t.recent) > 1 && expired(t.recent[1]) {
		t.recent = t.recent[1:]
	}
	if !expired(t.recent[0]) {
		return math.MaxInt64
	}
	return now.next - t.recent[0].next
}

// shardTime returns an SQL expression for the time of the row s of the table of shards.
func (s *Store) shardTime() string {
	if s.bare.Load() {
		return `s.time`
	}
	return `coalesce((SELECT c.time FROM $commits c WHERE c.shard = s.shard AND c.time > s.time ORDER BY c.time DESC LIMIT 1), s.time)`
}

// queueTimes adds the statements that record the items' times, and sets the items' ids.
func (s *Store) queueTimes(b *pgx.Batch, items []*item) {
	var updated, appended struct {
		shards []int32
		times  []int64
	}
	id := rand.Int64() | 1
	for _, it := range items {
		to := &updated
		it.id = 0
		if !s.bare.Load() && (s.times.appending.Load() || it.batch.Time == s.claims[it.batch.Shard].progress().time) {
			to, it.id = &appended, id
		}
		to.shards = append(to.shards, int32(it.batch.Shard))
		to.times = append(to.times, it.batch.Time)
	}
	if len(updated.shards) > 0 {
		b.Queue(s.sql.touch, updated.shards, updated.times)
	}
	if len(appended.shards) > 0 {
		b.Queue(s.sql.appendTimes, appended.shards, appended.times, id)
	}
}

// A holder is the oldest session, or the oldest standby, for which the server keeps row versions.
type holder struct {
	Horizon int64 // transaction IDs wrap, so it is only compared for equality
	Age     int64 // in transactions
	Standby bool
	Next    int64 // as in position
}

// oldestHolder returns the oldest holder, or zero. It ignores a standby that is behind by at most the given number of transactions.
func oldestHolder(all []holder, usualLag int64) (oldest holder) {
	for _, h := range all {
		if h.Age > oldest.Age && (!h.Standby || h.Age > usualLag) {
			oldest = h
		}
	}
	return oldest
}

// checkHorizon finds out whether a snapshot, an open transaction or a standby keeps the server from removing
// old row versions.
func (s *Store) checkHorizon(ctx context.Context, conn *pgx.Conn) error {
	// A plain VACUUM has a snapshot, but the server ignores it. The same holds for its parallel workers, which an
	// ordinary role can recognize only by what they have in common with it.
	const query = `WITH held(x, standby) AS (
	SELECT backend_xmin, datname IS NULL FROM pg_stat_activity a WHERE coalesce(datname = current_database(), true) AND NOT EXISTS (
		SELECT FROM pg_stat_progress_vacuum JOIN pg_stat_activity v USING (pid)
		WHERE v.backend_xmin = a.backend_xmin AND v.application_name = a.application_name AND v.usesysid IS NOT DISTINCT FROM a.usesysid)
	UNION ALL SELECT xmin, true FROM pg_replication_slots)
	SELECT coalesce(x::text::bigint, 0), coalesce(age(x), 0), coalesce(standby, false), txid_snapshot_xmax(txid_current_snapshot())
	FROM (SELECT) one LEFT JOIN (SELECT DISTINCT ON (standby) * FROM held WHERE x IS NOT NULL ORDER BY standby, age(x) DESC) oldest ON true`
	rows, _ := conn.Query(ctx, query) // CollectRows returns the error
	holders, err := pgx.CollectRows(rows, pgx.RowToStructByPos[holder])
	var oldest holder
	if err == nil {
		oldest = oldestHolder(holders, s.times.advance(position{time.Now(), holders[0].Next}))
	}
	old := oldest.Age > oldHorizon
	err = s.optional(ctx, err, "commits slow down more than necessary during a backup", "SELECT ON pg_stat_activity, pg_stat_progress_vacuum, pg_replication_slots")
	var others peers
	if err == nil && old {
		others, err = s.readPeers(ctx, conn)
	}
	s.times.blocking.Store(oldestHolder(holders, math.MaxInt64).Age > oldHorizon)
	s.times.horizon.Store(oldest.Horizon)
	s.times.appending.Store(old && !others.unequipped)
	s.heating.Store(s.times.appending.Load() && s.mayHeat(ctx, conn))
	return err
}

// sweep copies the latest times from the table of commits to the shards' rows, and deletes earlier ones. It
// does nothing while the same snapshot would keep the deleted rows.
func (s *Store) sweep(ctx context.Context) {
	t := &s.times
	horizon := t.horizon.Load()
	if s.bare.Load() || (t.swept.Swap(horizon) == horizon && t.appending.Load()) || t.clean.Swap(true) {
		return
	}
	// A sweep must not wait for one shard's row while it holds another, so it may leave some shards behind.
	behind := `SELECT shard FROM $shards s WHERE time < ` + s.shardTime()
	update := `UPDATE $shards s SET time = ` + s.shardTime() + ` WHERE shard = ANY(ARRAY(` + behind + ` FOR NO KEY UPDATE SKIP LOCKED))`
	const remove = `DELETE FROM $commits WHERE ctid = ANY(ARRAY(SELECT c.ctid FROM generate_series(0, $1::integer - 1) n, LATERAL (
	SELECT ctid FROM $commits WHERE shard = n AND time < coalesce((SELECT time FROM $shards WHERE shard = n), 9223372036854775807) LIMIT $2) c LIMIT $2))`
	var more bool
	err := s.runOnce(ctx, s.checked(func(ctx context.Context, conn *pgx.Conn) error {
		if _, err := conn.Exec(ctx, s.expand(update)); err != nil {
			return err
		}
		tag, err := conn.Exec(ctx, s.expand(remove), s.info.Shards, sweepRows)
		if more = tag.RowsAffected() > 0; more || err != nil {
			return err
		}
		return conn.QueryRow(ctx, s.expand(`SELECT EXISTS (`+behind+`)`)).Scan(&more)
	}))
	if more || err != nil {
		t.clean.Store(false)
	}
	switch {
	case err == nil:
		s.warn(ctx, "sweep", "")
	case refused(err):
		s.warn(ctx, "sweep", fmt.Sprintf("the table %s keeps growing, because the server rejects its cleanup (%v): "+
			"grant the missing privilege, or remove the lock or trigger that prevents it", s.expand("$commits"), err))
	default: // the next review reports an outage
		s.options.Logger.DebugContext(ctx, "cleaning up the table of commits failed", slog.Any("err", err))
	}
}
