//go:build system

package postgres_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

func TestBriefSnapshots(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	s := openIndexed(t, postgres.Options{URL: server.URL("schema=q")})
	version := byte('0')
	write := func() {
		version++
		b := storage.Batch{Epoch: 1, Records: []storage.Record{{Key: []byte("t"), Value: []byte{version}}}}
		if err := s.Commit(t.Context(), []storage.Batch{b})[0].Err; err != nil {
			t.Fatal(err)
		}
	}
	// readAll makes one read for each argument, with a write before each. It returns the values of each run.
	readAll := func(finals ...bool) (runs []string, err error) {
		err = s.Isolate(storage.Brief(t.Context()), func(ctx context.Context) error {
			seen := ""
			defer func() { runs = append(runs, seen) }()
			for _, final := range finals {
				write()
				found := func(_ int, value []byte) { seen += string(value) }
				if err := s.Read(storage.WithFinal(ctx, final), 0, [][]byte{[]byte("t")}, found); err != nil {
					return err
				}
			}
			return nil
		})
		return runs, err
	}

	if runs, err := readAll(false, true); err != nil || !slices.Equal(runs, []string{"11"}) {
		t.Errorf("two reads saw %q, %v", runs, err)
	}
	if runs, err := readAll(true, false); err != nil || !slices.Equal(runs, []string{"3", "44"}) {
		t.Errorf("with a read after the final one, the runs saw %q, %v", runs, err)
	}

	runs := 0
	err := s.Isolate(storage.Brief(t.Context()), func(ctx context.Context) error {
		runs++
		if runs == 1 {
			queryText(t, server, `SELECT count(pg_terminate_backend(pid))::text FROM pg_stat_activity
				WHERE pid <> pg_backend_pid() AND backend_type = 'client backend'`)
		}
		return s.Read(storage.WithFinal(ctx, true), 0, [][]byte{[]byte("t")}, func(int, []byte) {})
	})
	if err != nil {
		t.Errorf("a snapshot on a broken connection failed: %v", err)
	}

	queryText(t, server, `UPDATE q.shards SET epoch = 0 WHERE shard = 0 RETURNING ''`)
	err = s.Isolate(storage.Brief(t.Context()), func(ctx context.Context) error {
		return s.Read(storage.WithFinal(ctx, true), 0, [][]byte{[]byte("t")}, func(int, []byte) {})
	})
	if !errors.Is(err, postgres.ErrBackwards) {
		t.Errorf("a shard that has gone backwards was read with the error %v", err)
	}
}
