//go:build long

package postgres_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/test/rig/figure"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
	"github.com/quern-io/quern/storage/storagetest"
)

// TestServersShareTheWork makes the same full commits on one server and on three, in turns, and compares
// the sizes of the servers' logs and their CPU times.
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
	var logged [2][3]float64
	for turn := range 2 * turns {
		for i, server := range f.servers {
			used[turn%2][i] -= server.CPU()
			logged[turn%2][i] -= loggedBytes(t, server.URL())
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
			logged[turn%2][i] += loggedBytes(t, server.URL())
		}
	}
	if share := slices.Max(logged[1][:]) / logged[0][0]; share > 0.45 {
		t.Errorf("a server logged %.2f of the bytes of a single server, limit 0.45", share)
	}
	figure.AtMost(t, "cpu-share", float64(slices.Max(used[1][:]))/float64(used[0][0]), 0.45)
}

// loggedBytes returns the position in a server's write-ahead log.
func loggedBytes(t *testing.T, url string) (n float64) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), url)
	must(t, err)
	err = conn.QueryRow(t.Context(), `SELECT (pg_current_wal_insert_lsn() - '0/0')::float8`).Scan(&n)
	must(t, errors.Join(err, conn.Close(t.Context())))
	return n
}

// BenchmarkLimits checks each server's share of the CPU time.
func BenchmarkLimits(b *testing.B) {
	figure.Measure(b, "TestServersShareTheWork")
}
