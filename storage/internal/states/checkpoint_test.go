package states

import (
	"fmt"
	"log/slog"
	"runtime"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// checkpointCost has the CPU time and the allocated bytes for each record of a checkpoint.
type checkpointCost struct{ nanoseconds, bytes float64 }

// measureCheckpoint saves a full tail of small, listed records, with the default sizes for the given memory.
func measureCheckpoint(tb testing.TB, memory uint64) checkpointCost {
	tb.Helper()
	const shards, each = 64, 100
	s := &testStore{tb: tb}
	s.DB = New(Options{
		FS: vfs.Default, Dir: tb.TempDir(), CacheBytes: cacheFor(memory), TailBytes: tailFor(memory), Orders: [][]byte{[]byte("k")},
		Logger: slog.New(slog.DiscardHandler), Spare: func() error { return nil }, Failed: func(err error) { tb.Error(err) },
		Flushed: func(*Frozen, time.Duration) {},
	})
	s.check(s.Open())
	defer s.shut()
	rows := make([]payload.Row, shards)
	_, err := s.Load(rows)
	s.check(err)
	s.check(s.Pin())
	s.Start(NewTail(shards))

	records := 0
	for t := s.Active(); t.Bytes() < tailFor(memory); records += each {
		b := &storage.Batch{Shard: uint32(records / each % shards), Epoch: 1}
		for i := range each {
			b.Records = append(b.Records, storage.Record{Key: numbered(records + i), Value: make([]byte, 16)})
		}
		rows[b.Shard].Epoch = 1
		content := payload.AppendBatch(t.Room(payload.BatchBound(b)), b)
		_, err := t.Apply(rows, content, t.Accept(len(content)))
		s.check(err)
	}

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	began := machine.CPUTime()
	s.Freeze(rows, Position{}, 0)
	s.check(s.AwaitCheckpoint(tb.Context()))
	took := machine.CPUTime() - began
	runtime.ReadMemStats(&after)
	return checkpointCost{float64(took) / float64(records), float64(after.TotalAlloc-before.TotalAlloc) / float64(records)}
}

// A small node has no room for a burst of garbage, because its collector may use only half of the CPU time.
func TestCheckpointAllocatesLittle(t *testing.T) {
	if cost := measureCheckpoint(t, 256<<20); cost.bytes > 400 && !tier.Race {
		t.Errorf("a checkpoint allocates %.0f bytes for each record", cost.bytes)
	}
}

func BenchmarkCheckpoint(b *testing.B) {
	for _, mib := range []uint64{256, 2048} {
		b.Run(fmt.Sprint(mib, "MiB"), func(b *testing.B) {
			var sum checkpointCost
			for b.Loop() {
				cost := measureCheckpoint(b, mib<<20)
				sum.nanoseconds += cost.nanoseconds
				sum.bytes += cost.bytes
			}
			b.ReportMetric(sum.nanoseconds/float64(b.N), "cpu-ns/record")
			b.ReportMetric(sum.bytes/float64(b.N), "B/record")
		})
	}
}
