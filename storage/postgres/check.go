package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// ErrHalf means that the tables were restored only in part.
var ErrHalf = errors.New("postgres: restore is incomplete")

// Check verifies tables that another tool has restored, and returns the number of records. If
// something is missing, Check returns an ErrHalf that describes the problem.
func (s *Store) Check(ctx context.Context) (records int64, err error) {
	const query = `SELECT (SELECT count(*) FROM pg_constraint c JOIN pg_namespace n ON n.oid = c.connamespace WHERE c.contype = 'p' AND n.nspname = $1),
	(SELECT count(*) FROM %[1]s.shards WHERE shard >= 0 AND shard < $2),
	(SELECT count(*) FROM %[1]s.states WHERE shard < 0 OR shard >= $2), (SELECT count(*) FROM %[1]s.states)`
	const tables = 3
	var keys, rows, strays int64
	err = s.do(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, fmt.Sprintf(query, quote(s.schema)), s.schema, int32(s.info.Shards)).Scan(&keys, &rows, &strays, &records)
	})
	if err == nil && (keys < tables || rows != int64(s.info.Shards) || strays > 0) {
		err = fmt.Errorf("%w: the schema %s has %d of %d primary keys and %d of %d shards, and %d of its records belong to no shard: drop the schema and restore again with psql --set=ON_ERROR_STOP=1",
			ErrHalf, s.schema, keys, tables, rows, s.info.Shards, strays)
	}
	return records, err
}
