package memory_test

import (
	"encoding/binary"
	"testing"

	"go.uber.org/goleak"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
	"github.com/quern-io/quern/storage/storagetest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestConformance(t *testing.T) {
	t.Parallel()
	storagetest.Run(t, storagetest.Target{
		Name: "memory", Seed: seeds.One(t),
		New: func(testing.TB) func(testing.TB) storage.Store {
			return func(testing.TB) storage.Store { return memory.New(storagetest.Shards) }
		},
	})
}

func BenchmarkCommit(b *testing.B) {
	s := memory.New(16)
	if _, err := s.Raise(b.Context(), []storage.Raise{{Shard: 1, Epoch: 1}}); err != nil {
		b.Fatal(err)
	}
	records := make([]storage.Record, 1000)
	for i := range records {
		records[i] = storage.Record{Key: []byte{byte(i), byte(i >> 8), 2, 3, 4, 5, 6, 7}, Value: make([]byte, 32)}
	}
	batches := []storage.Batch{{Shard: 1, Epoch: 1, Records: records}}
	b.ReportAllocs()
	for b.Loop() {
		s.Commit(b.Context(), batches)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/1000, "ns/record")
}

// BenchmarkTimers models a shard with timers for many grains: each commit moves one timer, and
// each scan reads the first few timers.
func BenchmarkTimers(b *testing.B) {
	const grains = 20_000
	s := memory.New(1)
	if _, err := s.Raise(b.Context(), []storage.Raise{{Epoch: 1}}); err != nil {
		b.Fatal(err)
	}
	key := func(due int) []byte { return binary.BigEndian.AppendUint64(nil, uint64(due)) }
	commit := func(records ...storage.Record) {
		if v := s.Commit(b.Context(), []storage.Batch{{Epoch: 1, Records: records}}); v[0].Err != nil {
			b.Fatal(v[0].Err)
		}
	}
	for i := range grains {
		commit(storage.Record{Key: key(i)})
	}
	b.ReportAllocs()
	for due := 0; b.Loop(); due++ {
		commit(storage.Record{Key: key(due), Delete: true}, storage.Record{Key: key(due + grains)})
		remaining := 10
		if err := s.Scan(b.Context(), 0, nil, nil, func(_, _ []byte) bool { remaining--; return remaining > 0 }); err != nil {
			b.Fatal(err)
		}
	}
}
