package postgres

import (
	"context"
	"fmt"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/quern-io/quern/storage"
)

// A claim records the last raise of a shard by this process.
type claim struct {
	mu       sync.Mutex
	epoch    uint64 // the highest epoch that this process has raised, or 0
	timeline string // the server's timeline at that raise
}

func (c *claim) raised(epoch uint64, timeline string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if epoch >= c.epoch {
		c.epoch, c.timeline = epoch, timeline
	}
}

// check compares what the server reports with the claim. A server on another timeline, or with a
// lower epoch, may have lost acknowledged commits.
func (c *claim) check(shard uint32, epoch uint64, timeline string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.epoch == 0:
		return nil
	case c.timeline != timeline:
		return fmt.Errorf("%w: the epoch of shard %d was raised on timeline %q, but the server is now on timeline %q: verify that no commits are missing, then restart the node", ErrTimeline, shard, c.timeline, timeline)
	case epoch < c.epoch:
		return fmt.Errorf("%w: shard %d has epoch %d, but this node raised it to %d: the database was restored from a backup or is missing commits; restart the node to continue from that state", ErrBackwards, shard, epoch, c.epoch)
	default:
		return nil
	}
}

// checkClaim returns an error if the server may have lost commits of a shard whose row has the
// epoch stored. The caller's state dates from the epoch used, which is 0 if it has no state.
func (s *Store) checkClaim(shard uint32, stored, used uint64, timeline string) error {
	if o := s.sole.Load(); o != nil {
		return o.check(shard, stored, used, timeline)
	}
	if v := s.server.Load(); v != nil {
		return v.checkEpoch(shard, used) // server.admit has checked the timeline
	}
	return s.claims[shard].check(shard, stored, timeline)
}

// row is a row of the shards table.
type row struct {
	epoch       uint64
	incarnation [16]byte
	time        int64
	changed     bool
}

func (r *row) raise(q *storage.Raise) storage.Raised {
	granted, changed := q.Decide(r.epoch, r.incarnation)
	if changed {
		r.epoch, r.incarnation, r.changed = q.Epoch, q.Incarnation, true
	}
	return storage.Raised{OK: granted, Epoch: r.epoch, Time: r.time}
}

// Raise raises epochs in one transaction. The transaction's row locks wait for commits in
// progress, so a commit from an earlier epoch takes effect either before the raise or not at all.
// If a single node has lost its lock, Raise waits up to Options.Patience for the node to reacquire
// the lock.
//
// If the server's timeline has changed since a shard's last raise, or the shard's epoch has
// decreased, commits may have been lost. Raise then rejects every compare-and-set and every raise
// by a cluster member, and Raised.Err gives the reason.
//
// Raise returns ErrUnavailable, ErrShard, ErrClosed or the context's error. After an error, the
// epochs may or may not have been raised.
func (s *Store) Raise(ctx context.Context, requests []storage.Raise) ([]storage.Raised, error) {
	for i := range requests {
		if err := s.check(requests[i].Shard); err != nil {
			return nil, err
		}
	}
	if s.guard != nil {
		if err := s.guard.wait(ctx); err != nil {
			return nil, err
		}
	}
	var raised []storage.Raised
	err := s.do(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		raised, err = s.raise(ctx, conn, requests)
		return err
	})
	return raised, err
}

// raise needs only two round trips, which matters because a shard's takeover waits for the raise.
func (s *Store) raise(ctx context.Context, conn *pgx.Conn, requests []storage.Raise) ([]storage.Raised, error) {
	defer s.rollback(ctx, conn)
	rows, err := s.lockRows(ctx, conn, requests)
	if err != nil {
		return nil, err
	}
	raised := make([]storage.Raised, len(requests))
	timeline := timelineOf(conn)
	for i := range requests {
		q := &requests[i]
		r := rows[q.Shard]
		if r == nil {
			if s.server.Load() == nil {
				return nil, s.noRow(q.Shard)
			}
			raised[i].Err = s.noRow(q.Shard) // the shard may have moved, which must not hold up the others
			continue
		}
		if err := s.lineage(q, r.epoch, timeline); err != nil {
			raised[i] = storage.Raised{Epoch: r.epoch, Time: r.time, Err: err}
			continue
		}
		raised[i] = r.raise(q)
	}
	if err := s.writeRows(ctx, conn, rows); err != nil {
		return nil, err
	}
	for i := range requests {
		if raised[i].OK {
			s.claims[requests[i].Shard].raised(raised[i].Epoch, timeline)
			s.timeline.CompareAndSwap(nil, &timeline)
		}
	}
	return raised, nil
}

// lineage returns an error if an epoch must not be raised because the server may have lost
// commits. A single node's first raise of a shard skips this check. A cluster member never skips
// the check, because members take over shards automatically, and a takeover must not resume a
// shard that the check has stopped.
func (s *Store) lineage(q *storage.Raise, epoch uint64, timeline string) error {
	if q.From == 0 && s.options.Cluster == "" {
		return nil
	}
	if err := s.checkTimeline(timeline); err != nil {
		return err
	}
	return s.checkClaim(q.Shard, epoch, q.From, timeline)
}

// checkTimeline returns an error if the timeline has changed under a member that does not use a [Spread].
func (s *Store) checkTimeline(timeline string) error {
	if first := s.timeline.Load(); s.options.Cluster != "" && !s.options.spread && first != nil && *first != timeline {
		return fmt.Errorf("%w: this node raised its first epoch on timeline %q, but the server is now on timeline %q: verify that no commits are missing, then restart the nodes", ErrTimeline, *first, timeline)
	}
	return nil
}

// lockRows begins a transaction and locks the rows of the requested shards.
func (s *Store) lockRows(ctx context.Context, conn *pgx.Conn, requests []storage.Raise) (map[uint32]*row, error) {
	shards := make([]int32, len(requests))
	for i := range requests {
		shards[i] = int32(requests[i].Shard)
	}
	rows := make(map[uint32]*row, len(requests))
	var b pgx.Batch
	b.Queue("begin")
	b.Queue(s.sql.rows, shards).Query(func(found pgx.Rows) error {
		var shard int32
		var epoch, time int64
		var incarnation []byte
		_, err := pgx.ForEachRow(found, []any{&shard, &epoch, &incarnation, &time}, func() error {
			r := &row{epoch: uint64(epoch), time: time}
			copy(r.incarnation[:], incarnation)
			rows[uint32(shard)] = r
			return nil
		})
		return err
	})
	if err := conn.SendBatch(ctx, &b).Close(); err != nil {
		return nil, err
	}
	return rows, nil
}

// noRow returns the error for a shard whose row has been deleted.
func (s *Store) noRow(shard uint32) error {
	return &rowError{fmt.Errorf("%w: the table %s.shards has no row for shard %d; restore it from a backup", ErrShard, s.schema, shard)}
}

// unlockable returns the error for a shard whose row could not be locked.
func (s *Store) unlockable(shard uint32) error {
	return &rowError{fmt.Errorf("%w: the row of shard %d in %s.shards is locked by another transaction or is missing", ErrUnavailable, shard, s.schema)}
}

// A rowError means that a call did nothing because it did not find a shard's row. In a [Spread], the
// shard may have moved to another server.
type rowError struct{ error }

// Unwrap returns the error that describes the row.
func (e *rowError) Unwrap() error { return e.error }

// writeRows writes the rows that have changed, and commits the transaction.
func (s *Store) writeRows(ctx context.Context, conn *pgx.Conn, rows map[uint32]*row) error {
	var shards []int32
	var epochs []int64
	var incarnations [][]byte
	for shard, r := range rows {
		if r.changed {
			shards, epochs = append(shards, int32(shard)), append(epochs, int64(r.epoch))
			incarnations = append(incarnations, r.incarnation[:])
		}
	}
	var b pgx.Batch
	if len(shards) > 0 {
		b.Queue(s.sql.raise, shards, epochs, incarnations)
	}
	b.Queue("commit").Exec(committed)
	return conn.SendBatch(ctx, &b).Close()
}

// committed checks the server's reply to COMMIT.
func committed(tag pgconn.CommandTag) error {
	if tag.String() != "COMMIT" {
		return fmt.Errorf("postgres: the server replied %s to a commit", tag)
	}
	return nil
}
