package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

// Clock returns the server's time at some moment during the call. Clock does not retry, so that
// the call stays short. Clock returns the same errors as [Store.Read].
func (s *Store) Clock(ctx context.Context) (time.Time, error) {
	if err := s.begin(ctx); err != nil {
		return time.Time{}, err
	}
	defer s.working.done()
	ctx, cancel := s.bounded(ctx)
	defer cancel()
	var at time.Time
	var from connSource = &s.pool
	if s.server.Load() != nil {
		from = s.probes // a node without shards on this server needs no other connection
	}
	err := s.runOnceOn(ctx, from, func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, `SELECT clock_timestamp()`).Scan(&at)
	})
	if err != nil {
		return time.Time{}, s.failed(ctx, err)
	}
	return at, nil
}
