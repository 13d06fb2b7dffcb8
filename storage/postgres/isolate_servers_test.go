//go:build system

package postgres_test

import (
	"context"
	"testing"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

func TestSnapshotsOfSeveralServers(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 2)
	s := f.grow(t, f.options(nil))
	shards := []uint32{1, 2}
	write := func(value string) {
		for _, shard := range shards {
			wantCommit(t, s, batch(shard, 1, "k", value), storage.Done, nil)
		}
	}
	for _, shard := range shards {
		raise(t, s, storage.Raise{Shard: shard, Epoch: 1})
	}
	must(t, postgres.Move(t.Context(), s, 2, "pg2"))
	readBoth := func(ctx context.Context, from storage.Reader) error {
		write("later")
		for _, shard := range shards {
			var got string
			must(t, from.Read(ctx, shard, [][]byte{[]byte("k")}, func(_ int, value []byte) { got = string(value) }))
			if got != "before" {
				t.Errorf("shard %d has %q", shard, got)
			}
		}
		return nil
	}
	ready := func() error {
		write("before")
		return nil
	}
	must(t, s.IsolateServers(t.Context(), ready, func(ctx context.Context) error { return readBoth(ctx, s) }))
	write("before")
	must(t, s.Keep(t.Context(), readBoth))
}
