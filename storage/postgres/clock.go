package postgres

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// Clock returns the server's time at some moment during the call. Clock does not retry, so that
// the call stays short. Clock returns the same errors as [Store.Read].
func (s *Store) Clock(ctx context.Context) (at time.Time, err error) {
	err = s.askOnce(ctx, &at, `SELECT clock_timestamp()`)
	return at, err
}

// Echo sends data to the server and back, to test the link. Like [Store.Clock], it does not retry.
func (s *Store) Echo(ctx context.Context, data []byte) error {
	return s.askOnce(ctx, new([]byte), `SELECT $1::bytea`, data)
}

// Echo is like [Store.Echo] for all servers that can be used, or for the first one if none can.
func (s *Spread) Echo(ctx context.Context, data []byte) error {
	servers := s.view.Load().servers
	usable := slices.DeleteFunc(slices.Clone(servers), func(v *server) bool { return v.problem() != nil })
	if len(usable) == 0 {
		usable = servers[:1]
	}
	errs := make([]error, len(usable))
	var all sync.WaitGroup
	for i, v := range usable {
		all.Go(func() {
			errs[i] = v.call(ctx, func(ctx context.Context, store *Store) error { return store.Echo(ctx, data) })
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

// askOnce runs a query that returns one value and reads no table.
func (s *Store) askOnce(ctx context.Context, result any, query string, args ...any) error {
	if err := s.begin(ctx); err != nil {
		return err
	}
	defer s.working.done()
	ctx, cancel := s.bounded(ctx)
	defer cancel()
	var from connSource = &s.pool
	if s.server.Load() != nil {
		from = s.probes // a node without shards on this server needs no other connection
	}
	err := s.runOnceOn(ctx, from, func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, query, args...).Scan(result)
	})
	if err != nil {
		return s.failed(ctx, err)
	}
	return nil
}
