//go:build system

package postgres_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// TestSnapshotsSurviveARewrite begins each sort of snapshot while a rewrite of the table waits to commit.
func TestSnapshotsSurviveARewrite(t *testing.T) {
	t.Parallel()
	all := newFarm(t, 2)
	read := func(ctx context.Context, from storage.Reader) error {
		found := errors.New("the record is missing")
		err := from.Read(ctx, 1, [][]byte{[]byte("k")}, func(int, []byte) { found = nil })
		return errors.Join(err, found)
	}
	isolate := func(ctx context.Context, s *postgres.Spread) error {
		return s.Isolate(ctx, func(ctx context.Context) error { return read(ctx, s) })
	}
	for name, test := range map[string]struct {
		several bool
		read    func(context.Context, *postgres.Spread) error
	}{
		"isolated": {false, isolate},
		"brief":    {false, func(ctx context.Context, s *postgres.Spread) error { return isolate(storage.Brief(ctx, true), s) }},
		"pinned": {false, func(ctx context.Context, s *postgres.Spread) error {
			return s.Pin(ctx, func(ctx context.Context) error { return isolate(ctx, s) })
		}},
		"cut": {false, func(ctx context.Context, s *postgres.Spread) error { return s.Keep(ctx, read) }},
		"keys": {false, func(ctx context.Context, s *postgres.Spread) error {
			found := errors.New("the key is missing")
			err := s.ScanKeys(ctx, []uint32{1}, []storage.KeyRange{{From: []byte("k"), To: []byte("l")}}, func(int, []byte) { found = nil })
			return errors.Join(err, found)
		}},
		"one of several servers": {true, func(ctx context.Context, s *postgres.Spread) error { return read(ctx, s) }},
	} {
		t.Run(name, func(t *testing.T) {
			f := all.fresh()
			o := f.options(nil)
			o.LockTimeout = time.Minute
			s := openSpread(t, o)
			if test.several {
				must(t, s.Add(t.Context(), "pg2", f.url(1), allow))
			}
			raise(t, s, storage.Raise{Shard: 1, Epoch: 1})
			wantCommit(t, s, batch(1, 1, "k", "v"), storage.Done, nil)
			must(t, test.read(t.Context(), s)) // preparing the statements would wait for the rewrite by itself
			rewrite := f.session(t, `BEGIN; ALTER TABLE SCHEMA.states ADD COLUMN filler float8 DEFAULT random(); ALTER TABLE SCHEMA.states DROP COLUMN filler`)
			var reading sync.WaitGroup
			defer reading.Wait()
			reading.Go(func() {
				if err := test.read(t.Context(), s); err != nil {
					t.Error(err)
				}
			})
			eventually(t, func() bool {
				return f.is(t, 0, `EXISTS (SELECT FROM pg_locks WHERE relation = 'SCHEMA.states'::regclass AND NOT granted)`)
			})
			_, err := rewrite.Exec(t.Context(), `COMMIT`)
			must(t, err)
		})
	}
}
