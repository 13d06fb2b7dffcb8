//go:build system

package postgres_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

func confirm(ctx context.Context, s *postgres.Store, epochs ...storage.ShardEpoch) []storage.Verdict {
	return s.Confirm(ctx, epochs)
}

// TestConfirm checks that an owner is confirmed only while its epoch equals the epoch in the
// store, and that Confirm waits for a concurrent raise.
func TestConfirm(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	url := server.URL("schema=confirm")
	s, err := postgres.Open(t.Context(), postgres.Options{URL: url, Shards: 8, LockTimeout: 300 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close(context.Background()) })
	raise(t, s, storage.Raise{Shard: 1, Epoch: 5})
	raise(t, s, storage.Raise{Shard: 2, Epoch: 6})
	got := confirm(t.Context(), s, storage.ShardEpoch{Shard: 2, Epoch: 6}, storage.ShardEpoch{Shard: 1, Epoch: 4}, storage.ShardEpoch{Shard: 3, Epoch: 1})
	if got[0].Status != storage.Done || got[1].Status != storage.Fenced || got[2].Status != storage.Fenced || !errors.Is(got[1].Err, postgres.ErrFenced) {
		t.Errorf("%+v", got)
	}
	conn, err := pgx.Connect(t.Context(), server.URL())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	taker, err := conn.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := taker.Exec(t.Context(), `UPDATE confirm.shards SET epoch = 7 WHERE shard = 1`); err != nil {
		t.Fatal(err)
	}
	// The first row cannot be locked, but the second shard is still confirmed.
	got = confirm(t.Context(), s, storage.ShardEpoch{Shard: 1, Epoch: 5}, storage.ShardEpoch{Shard: 2, Epoch: 6})
	if got[0].Status != storage.Refused || got[1].Status != storage.Done {
		t.Errorf("while another one is raising: %+v", got)
	}
	got = confirm(storage.AllowStale(t.Context()), s,
		storage.ShardEpoch{Shard: 1, Epoch: 5}, storage.ShardEpoch{Shard: 2, Epoch: 5}, storage.ShardEpoch{Shard: 3, Epoch: 1})
	if got[0].Status != storage.Done || got[1].Status != storage.Fenced || got[2].Status != storage.Done {
		t.Errorf("an unlocked read of a locked row, a later epoch and an earlier one: %+v", got)
	}
	if err := taker.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := confirm(t.Context(), s, storage.ShardEpoch{Shard: 1, Epoch: 5}); got[0].Status != storage.Fenced {
		t.Errorf("after it has raised: %+v", got)
	}
	if got := confirm(t.Context(), s, storage.ShardEpoch{Shard: 1, Epoch: 7}); got[0].Status != storage.Done {
		t.Errorf("the next owner: %+v", got)
	}
	if _, err := conn.Exec(t.Context(), `UPDATE confirm.shards SET epoch = 3 WHERE shard = 2`); err != nil {
		t.Fatal(err)
	}
	got = confirm(t.Context(), s, storage.ShardEpoch{Shard: 1, Epoch: 5}, storage.ShardEpoch{Shard: 2, Epoch: 6})
	if errors.Is(got[0].Err, storage.ErrLostCommits) || !errors.Is(got[1].Err, storage.ErrLostCommits) {
		t.Errorf("a later owner, and a lost raise: %+v", got)
	}
}
