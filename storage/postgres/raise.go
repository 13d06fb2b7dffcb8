package postgres

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/quern-io/quern/storage"
)

// row is a row of the shards table.
type row struct {
	epoch       uint64
	incarnation [16]byte
	time        int64
	changed     bool
}

func (r *row) raise(q *storage.Raise) storage.Raised {
	previous := r.epoch
	granted, changed := q.Decide(r.epoch, r.incarnation)
	if changed {
		r.epoch = q.Epoch
		r.incarnation = q.Incarnation
		r.changed = true
	}
	return storage.Raised{OK: granted, Epoch: r.epoch, Previous: previous, Time: r.time}
}

// Raise raises epochs in one transaction, unless the table hot is large. Its row locks wait for commits in
// progress, so a commit from an earlier epoch takes effect either before the raise or not at all.
// If a single node has lost its lock, Raise waits up to Options.Patience for the node to reacquire
// the lock.
//
// If the server may have lost commits, Raise rejects the requests, and Raised.Err gives the reason.
//
// Raise returns ErrUnavailable, ErrShard, ErrClosed or the context's error. After an error, the
// epochs may or may not have been raised.
func (s *Store) Raise(ctx context.Context, requests []storage.Raise) ([]storage.Raised, error) {
	for i := range requests {
		if err := s.check(requests[i].Shard); err != nil {
			return nil, err
		}
	}
	if s.lone != nil {
		if err := s.lone.wait(ctx); err != nil {
			return nil, err
		}
	}
	var raised []storage.Raised
	for len(raised) < len(requests) {
		rest := requests[len(raised):]
		var more []storage.Raised
		err := s.do(ctx, func(ctx context.Context, conn *pgx.Conn) error {
			n, err := s.raisesAtOnce(ctx, conn, len(rest))
			if err != nil {
				return err
			}
			more, err = s.raise(ctx, conn, rest[:n])
			return err
		})
		if err != nil {
			return nil, err
		}
		raised = append(raised, more...)
	}
	return raised, nil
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
			raised[i].Err = s.noRow(q.Shard) // the shard may have moved, which must not delay the others
			continue
		}
		if err := s.checkClaim(q.Shard, r.epoch, q.From, timeline); err != nil {
			raised[i] = storage.Raised{Epoch: r.epoch, Time: r.time, Err: err}
			continue
		}
		raised[i] = r.raise(q)
	}
	if err := s.writeRows(ctx, conn, rows); err != nil {
		return nil, err
	}
	for i := range requests {
		s.claims[requests[i].Shard].raised(raised[i])
	}
	return raised, nil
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
	var locked []int32
	b.Queue(s.sql.rows, shards).Query(func(found pgx.Rows) (err error) {
		locked, err = pgx.CollectRows(found, pgx.RowTo[int32])
		return err
	})
	// Only a later statement sees the time of a commit for which the lock has waited.
	query := `SELECT shard, epoch, incarnation, ` + s.shardTime() + ` FROM $shards s WHERE shard = ANY($1)`
	b.Queue(s.expand(query), shards).Query(func(found pgx.Rows) error {
		var shard int32
		var epoch, time int64
		var incarnation []byte
		_, err := pgx.ForEachRow(found, []any{&shard, &epoch, &incarnation, &time}, func() error {
			r := &row{epoch: uint64(epoch), time: time}
			copy(r.incarnation[:], incarnation)
			if _, ok := slices.BinarySearch(locked, shard); ok { // a shard may have arrived in between
				rows[uint32(shard)] = r
			}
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
