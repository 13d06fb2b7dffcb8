//go:build system

package postgres_test

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// BenchmarkCommit commits 40-byte records across 256 shards. The benchmark either writes the same
// keys in every commit or draws the keys from a set of a million.
func BenchmarkCommit(b *testing.B) {
	server := testservice.Postgres(b, "shared_buffers=256MB", "max_wal_size=4GB")
	for _, n := range []int{1, 100, 10_000} {
		for _, keys := range []int{n, 1_000_000} {
			b.Run(fmt.Sprintf("states=%d/keys=%d", n, keys), func(b *testing.B) { benchCommit(b, server, n, keys) })
		}
	}
}

func benchCommit(b *testing.B, server *pgproc.Server, n, keys int) {
	b.Helper()
	s := open(b, postgres.Options{URL: server.URL(schema()), Shards: 256})
	defer func() { _ = s.Close(context.WithoutCancel(b.Context())) }()
	shards := min(n, 256)
	raises := make([]storage.Raise, shards)
	for i := range raises {
		raises[i] = storage.Raise{Shard: uint32(i), Epoch: 1}
	}
	if _, err := s.Raise(b.Context(), raises); err != nil {
		b.Fatal(err)
	}
	batches := make([]storage.Batch, shards)
	var took []time.Duration
	next := 0
	ours, theirs := machine.CPUTime(), server.CPU()
	for b.Loop() {
		for i := range batches {
			batches[i] = storage.Batch{Shard: uint32(i), Epoch: 1, Time: int64(len(took) + 1), Records: batches[i].Records[:0]}
		}
		for range n {
			// Take large steps, to imitate random access.
			next = (next + 7_368_787) % keys
			key := fmt.Appendf(nil, "counter:key:%08d", next)
			to := &batches[next%shards]
			to.Records = append(to.Records, storage.Record{Key: key, Value: make([]byte, 20)})
		}
		began := time.Now()
		for _, v := range s.Commit(b.Context(), batches) {
			if v.Status != storage.Done {
				b.Fatal(v)
			}
		}
		took = append(took, time.Since(began))
	}
	commits := float64(len(took))
	b.ReportMetric(float64((machine.CPUTime()-ours).Microseconds())/commits, "node-cpu-µs")
	b.ReportMetric(float64((server.CPU()-theirs).Microseconds())/commits, "server-cpu-µs")
	slices.Sort(took)
	p50 := took[len(took)/2]
	b.ReportMetric(float64(p50.Microseconds()), "p50-µs")
}

// BenchmarkRead measures reads of one key and of a hundred keys.
func BenchmarkRead(b *testing.B) {
	server := testservice.Postgres(b)
	s := open(b, postgres.Options{URL: server.URL(schema())})
	defer func() { _ = s.Close(context.WithoutCancel(b.Context())) }()
	if _, err := s.Raise(b.Context(), []storage.Raise{{Shard: 1, Epoch: 1}}); err != nil {
		b.Fatal(err)
	}
	filled := storage.Batch{Shard: 1, Epoch: 1}
	for i := range 10_000 {
		filled.Records = append(filled.Records, storage.Record{Key: fmt.Appendf(nil, "counter:key:%08d", i), Value: make([]byte, 20)})
	}
	if v := s.Commit(b.Context(), []storage.Batch{filled})[0]; v.Status != storage.Done {
		b.Fatal(v)
	}
	for _, n := range []int{1, 100} {
		b.Run(fmt.Sprintf("keys=%d", n), func(b *testing.B) {
			keys := make([][]byte, n)
			for i := range keys {
				keys[i] = filled.Records[i*97%10_000].Key
			}
			for b.Loop() {
				found := 0
				if err := s.Read(b.Context(), 1, keys, func(int, []byte) { found++ }); err != nil || found != n {
					b.Fatal(found, err)
				}
			}
		})
	}
}

var snapshotTime = flag.Duration("snapshot", 10*time.Second, "how long BenchmarkOpenSnapshot keeps its snapshot open")

// BenchmarkOpenSnapshot compares the rate of commits at the end of a snapshot with the rate before it. Each
// commit writes one of 100,000 keys in each of 8 shards. In the case "hot", it also rewrites one fixed record
// in each of them, as a client's session does.
func BenchmarkOpenSnapshot(b *testing.B) {
	b.Run("spread", func(b *testing.B) { benchSnapshot(b, nil) })
	b.Run("hot", func(b *testing.B) {
		benchSnapshot(b, []storage.Record{{Key: []byte("session"), Value: make([]byte, 60)}})
	})
}

func benchSnapshot(b *testing.B, hot []storage.Record) {
	b.Helper()
	const shards, keys = 256, 100_000
	server := testservice.Postgres(b, "shared_buffers=256MB", "max_wal_size=4GB")
	s := opened(b, postgres.Options{URL: server.URL(), Shards: shards})
	raises := make([]storage.Raise, shards)
	for i := range raises {
		raises[i] = storage.Raise{Shard: uint32(i), Epoch: 1}
	}
	_, err := s.Raise(b.Context(), raises)
	must(b, err)
	next := 0
	run := func(d time.Duration) (commits, cpuEach float64) {
		cpu := server.CPU()
		batches := make([]storage.Batch, 8)
		for end := time.Now().Add(d); time.Now().Before(end); commits++ {
			for i := range batches {
				next = (next + 7_368_787) % keys
				records := append(slices.Clip(hot), storage.Record{Key: fmt.Appendf(nil, "counter:%d", next), Value: make([]byte, 20)})
				batches[i] = storage.Batch{Shard: uint32(next % shards), Epoch: 1, Time: time.Now().UnixMilli(), Records: records}
			}
			for _, v := range s.Commit(b.Context(), batches) {
				must(b, v.Err)
			}
		}
		return commits, float64((server.CPU() - cpu).Microseconds()) / commits
	}
	window := *snapshotTime / 10
	for b.Loop() {
		before, cpuBefore := run(window)
		snapshot := farm{servers: []*pgproc.Server{server}}.session(b, openSnapshot)
		between, _ := run(*snapshotTime - window)
		after, cpuAfter := run(window)
		must(b, snapshot.Close(b.Context()))
		b.ReportMetric(after/before, "rate-ratio")
		b.ReportMetric(between+after, "commits")
		b.ReportMetric(cpuBefore, "server-cpu-µs-before")
		b.ReportMetric(cpuAfter, "server-cpu-µs-after")
	}
}
