//go:build long

package postgres_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
	"github.com/quern-io/quern/storage/storagetest"
)

// TestServersShareTheWork makes the same full commits on one server and on three, in turns, and compares
// the servers' CPU times.
func TestServersShareTheWork(t *testing.T) {
	const shards, records, turns, commits = 6, 2000, 3, 30 // two shards for each server
	f := newFarm(t, 3)
	stores := []*postgres.Spread{openSpread(t, f.fresh().options(nil)), f.grow(t, f.options(nil))}
	for shard := range min(uint32(shards), storagetest.Shards) {
		raise(t, stores[0], storage.Raise{Shard: shard, Epoch: 1})
		raise(t, stores[1], storage.Raise{Shard: shard, Epoch: 1})
		if shard%3 != 0 {
			must(t, postgres.Move(t.Context(), stores[1], shard, serverNames[shard%3]))
		}
	}
	var used [2][3]time.Duration
	for turn := range 2 * turns {
		for i, server := range f.servers {
			used[turn%2][i] -= server.CPU()
		}
		for range commits {
			batches := make([]storage.Batch, shards)
			for i := range records {
				b := &batches[i%shards]
				b.Shard, b.Epoch = uint32(i%shards), 1
				b.Records = append(b.Records, storage.Record{Key: fmt.Append(nil, "counter:", rand.N(10_000)), Value: make([]byte, 20)})
			}
			for _, v := range stores[turn%2].Commit(t.Context(), batches) {
				must(t, v.Err)
			}
		}
		for i, server := range f.servers {
			used[turn%2][i] += server.CPU()
		}
	}
	share := float64(slices.Max(used[1][:])) / float64(used[0][0])
	t.Logf("one server: %v; three servers: %v; largest share: %.2f", used[0][0], used[1], share)
	if share > 0.45 {
		t.Error("a server did more than 0.45 of the work of a single server")
	}
}
