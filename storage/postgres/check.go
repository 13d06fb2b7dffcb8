package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// ErrHalf means that the tables were restored only in part.
var ErrHalf = errors.New("postgres: restore is incomplete")

// Check verifies tables that another tool has restored, and returns the number of records. If
// something is missing, Check returns an ErrHalf that describes the problem. Check reads every record, so only
// ctx limits its duration.
func (s *Store) Check(ctx context.Context) (records int64, err error) {
	const query = `SELECT (SELECT count(*) FROM pg_constraint c WHERE contype = 'p' AND conrelid = ANY(ARRAY['$meta', '$shards', '$states']::regclass[])),
	(SELECT count(*) FROM $shards WHERE shard >= 0 AND shard < $1),
	(SELECT count(*) FROM $states WHERE shard < 0 OR shard >= $1), (SELECT count(*) FROM $states)`
	const tables = 3
	var keys, rows, strays int64
	ctx, cancel := s.bounded(ctx)
	defer cancel()
	err = s.pool.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
		return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, `SET LOCAL statement_timeout = 0; SET LOCAL enable_seqscan = on`); err != nil {
				return err
			}
			return tx.QueryRow(ctx, s.expand(query), int32(s.info.Shards)).Scan(&keys, &rows, &strays, &records)
		})
	})
	if err != nil {
		return 0, s.failed(ctx, err)
	}
	if keys < tables || rows != int64(s.info.Shards) || strays > 0 {
		err = fmt.Errorf("%w: the schema %s has %d of %d primary keys and %d of %d shards, and %d of its records belong to no shard: drop the schema and restore again with psql --set=ON_ERROR_STOP=1",
			ErrHalf, s.schema, keys, tables, rows, s.info.Shards, strays)
	}
	return records, err
}
