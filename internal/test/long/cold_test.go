//go:build long

package long

import (
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime/debug"
	"runtime/metrics"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/machine"
)

var (
	coldEntries  = flag.Uint64("entries", 3_000_000, "the size of the table in BenchmarkColdTable")
	dueReminders = flag.Int("reminders", 1_000_000, "the number of reminders in BenchmarkDueReminders")
)

// BenchmarkColdTable measures 64 callers of a table that is larger than its node's 256 MiB, and then
// reads the same files with Pebble alone. The reads per operation are system calls, so they are disk
// reads only in the rows without a client.
//
//	go test -tags=long -run='^$' -bench=ColdTable -benchtime=200000x ./internal/test/long
func BenchmarkColdTable(b *testing.B) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(128 << 20))
	defer debug.SetGCPercent(debug.SetGCPercent(400))
	const perFill = 1000
	var (
		table = grains.NewTable[uint64, string]("Cold", "table")
		fill  = grains.Write[uint64, bool]("Cold", "Fill")
		put   = grains.Write[uint64, bool]("Cold", "Put")
		get   = grains.Read[uint64, string]("Cold", "Get")
	)
	filler := strings.Repeat("x", 100)
	value := func() string { return (strconv.FormatUint(rand.Uint64(), 10) + filler)[:len(filler)] }
	cfg := quern.Config{DataDir: b.TempDir(), Listen: "127.0.0.1:0", Kinds: []*grains.Kind{grains.New("Cold",
		grains.OnWrite(fill, func(_ *int, t *grains.Turn, first uint64) (bool, error) {
			for i := range uint64(perFill) {
				table.Put(t, first+i, value())
			}
			return true, nil
		}),
		grains.OnWrite(put, func(_ *int, t *grains.Turn, key uint64) (bool, error) {
			table.Put(t, key, value())
			return true, nil
		}),
		grains.OnRead(get, func(_ *int, v *grains.View, key uint64) (string, error) {
			if found, ok := table.Get(v, key); ok {
				return found, nil
			}
			return "", fmt.Errorf("entry %d is missing", key)
		})).Keeps(table)}}
	n := openMeasured(b, cfg)
	for first := uint64(0); first < *coldEntries; first += perFill {
		_, err := fill.Call(b.Context(), n, "large", first)
		succeed(b, err)
	}
	c, err := client.Dial(b.Context(), n.GRPCAddr())
	succeed(b, err)
	defer c.Close()
	paths := []struct {
		name string
		via  handles.Invoker
	}{{"embedded", n}, {"client", c}}
	for _, path := range paths {
		measureCalls(b, path.name+"-get", n, func(ctx context.Context) error {
			_, err := get.Call(ctx, path.via, "large", rand.Uint64N(*coldEntries))
			return err
		})
	}
	measurePuts := func(name string, keys uint64) {
		for _, path := range paths {
			measureCalls(b, path.name+name, n, func(ctx context.Context) error {
				_, err := put.Call(ctx, path.via, "large", rand.Uint64N(keys))
				return err
			})
		}
	}
	measurePuts("-cached-put", 100)
	measurePuts("-put", *coldEntries) // last, because its compactions would slow down later rows
	succeed(b, n.Close(b.Context()))
	measurePebble(b, filepath.Join(cfg.DataDir, "states"))
}

// measurePebble reads random entries of the only table in a state database.
func measurePebble(b *testing.B, dir string) {
	b.Helper()
	o := &pebble.Options{ReadOnly: true, CacheSize: 16 << 20} // the block cache of a node with 256 MiB
	o.Levels[0].FilterPolicy = bloom.FilterPolicy(10)
	db, err := pebble.Open(dir, o)
	succeed(b, err)
	defer db.Close()
	it, err := db.NewIter(&pebble.IterOptions{LowerBound: []byte("s")})
	succeed(b, err)
	for it.First(); it.Key()[5] != 'e'; it.Next() { // the record's table follows the shard
	}
	prefix := slices.Clip(slices.Clone(it.Key()[:len(it.Key())-8]))
	succeed(b, it.Close())
	measureCalls(b, "pebble-get", nil, func(context.Context) error {
		// The last entries may be only in the journal.
		_, closer, err := db.Get(binary.BigEndian.AppendUint64(prefix, rand.Uint64N(*coldEntries*9/10)))
		if err != nil {
			return err
		}
		return closer.Close()
	})
}

// BenchmarkDueReminders measures how long a restarted node takes to run reminders that are all due at
// the same time.
//
//	go test -tags=long -run='^$' -bench=DueReminders -benchtime=1x ./internal/test/long
func BenchmarkDueReminders(b *testing.B) {
	defer debug.SetGCPercent(debug.SetGCPercent(400))
	var waiting sync.WaitGroup
	waiting.Add(*dueReminders)
	due := time.Now().Add(time.Duration(*dueReminders) * 100 * time.Microsecond)
	set, wake := grains.Write[int, int]("Sleeper", "Set"), grains.Write[int, int]("Sleeper", "Wake")
	cfg := quern.Config{DataDir: b.TempDir(), Kinds: []*grains.Kind{grains.New("Sleeper",
		grains.OnWrite(set, func(turns *int, t *grains.Turn, _ int) (int, error) {
			*turns++
			wake.Send(t, t.Key(), 0, grains.At(due))
			return 0, nil
		}),
		grains.OnWrite(wake, func(turns *int, _ *grains.Turn, _ int) (int, error) {
			*turns++
			waiting.Done()
			return 0, nil
		}))}}
	n := openMeasured(b, cfg)
	succeed(b, n.PauseGrains(b.Context()))
	var last atomic.Int64
	callTogether(b, 2000, *dueReminders, func(ctx context.Context) error {
		_, err := set.Call(ctx, n, strconv.FormatInt(last.Add(1), 10), 0)
		return err
	})
	succeed(b, n.Close(b.Context()))
	time.Sleep(time.Until(due))
	n = openMeasured(b, cfg)
	b.ResetTimer()
	reportCosts(b, n, *dueReminders, func() {
		succeed(b, n.ResumeGrains(b.Context()))
		waiting.Wait()
	})
}

func succeed(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func openMeasured(b *testing.B, cfg quern.Config) *quern.Node {
	b.Helper()
	n, err := quern.Open(b.Context(), cfg)
	succeed(b, err)
	b.Cleanup(func() { _ = n.Close(context.WithoutCancel(b.Context())) })
	return n
}

// callTogether divides a number of calls among concurrent callers.
func callTogether(b *testing.B, callers, calls int, call func(context.Context) error) {
	b.Helper()
	var (
		all   sync.WaitGroup
		begun atomic.Int64
	)
	for range callers {
		all.Go(func() {
			for begun.Add(1) <= int64(calls) {
				if err := call(b.Context()); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	all.Wait()
}

func measureCalls(b *testing.B, name string, n *quern.Node, call func(context.Context) error) {
	b.Helper()
	b.Run(name, func(b *testing.B) {
		reportCosts(b, n, b.N, func() { callTogether(b, 64, b.N, call) })
	})
}

// reportCosts reports the costs of work per operation, and the live heap. The node may be nil.
func reportCosts(b *testing.B, n *quern.Node, operations int, work func()) {
	b.Helper()
	totals := func() map[string]float64 {
		var text strings.Builder
		if n != nil {
			n.Metrics().WritePrometheus(&text)
		}
		calls, _ := os.ReadFile("/proc/self/io") // only Linux counts reads
		text.Write(calls)
		after := func(label string) (figure float64) {
			_, rest, _ := strings.Cut(text.String(), "\n"+label)
			_, _ = fmt.Sscan(rest, &figure)
			return figure
		}
		return map[string]float64{
			"cpu-µs/op":  float64(machine.CPUTime().Microseconds()),
			"reads/op":   after("syscr:"),
			"misses/op":  after("quern_shard_entry_misses_total"),
			"commits/op": after("quern_store_commits_total"),
		}
	}
	before := totals()
	work()
	for unit, total := range totals() {
		b.ReportMetric((total-before[unit])/float64(operations), unit)
	}
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	b.ReportMetric(float64(live[0].Value.Uint64()>>20), "live-MiB")
}
