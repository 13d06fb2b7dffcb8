//go:build system || long

package postgres_test

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern/internal/sys/parallel"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// TestALargeCommitIsDividedBetweenJoints commits four joints of two shards. The first shard is fenced, which its
// partner notices only in the same transaction. The test is not parallel, because it changes a setting of the process.
func TestALargeCommitIsDividedBetweenJoints(t *testing.T) {
	defer parallel.Randomize(parallel.Randomize(true))
	const shards = 8
	var written atomic.Int32
	o := postgres.Options{URL: testservice.Postgres(t).URL(schema()), Shards: shards}
	s := open(t, postgres.WithSent(o, func() { written.Add(1) }))
	defer func() { _ = s.Close(context.WithoutCancel(t.Context())) }()

	batches := make([]storage.Batch, shards)
	for shard := range uint32(shards) {
		raise(t, s, storage.Raise{Shard: shard, Epoch: 1})
		var kv []string
		for i := range 128 {
			kv = append(kv, strconv.Itoa(i), "v")
		}
		batches[shard] = batch(shard, 1, kv...)
		batches[shard].Joint = uint64(1 + shard/2)
	}
	raise(t, s, storage.Raise{Shard: 0, Epoch: 2})
	postgres.Warm(t.Context(), s, 6)

	want := [shards]storage.Status{storage.Fenced, storage.Refused}
	for shard, v := range s.Commit(t.Context(), batches) {
		stored := get(t, s, uint32(shard), "127") == "v"
		if v.Status != want[shard] || stored != (v.Status == storage.Done) {
			t.Errorf("shard %d: verdict %+v, stored %t; want status %d", shard, v, stored, want[shard])
		}
	}
	if n := written.Load(); n < 2 {
		t.Errorf("%d transactions have written, want at least 2", n)
	}
}
