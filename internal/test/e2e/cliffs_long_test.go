//go:build long

package e2e

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/machine"
)

var cliffResults = flag.Int("cliffs.results", 2_000_000, "the stored results before the restart in BenchmarkCliffs")

type arena struct {
	Cents int64
	Seats []arenaSeat `json:",omitempty"`
}

type arenaSeat struct {
	HeldBy string `json:",omitempty"`
	Sold   bool   `json:",omitempty"`
}

var (
	arenaPay  = grains.Write[int64, int64]("Arena", "Pay")
	arenaFlip = grains.Write[int, bool]("Arena", "Flip")
)

const arenaSeats = 5000

func arenas() []*grains.Kind {
	return []*grains.Kind{grains.New("Arena",
		grains.OnWrite(arenaPay, func(a *arena, _ *grains.Turn, cents int64) (int64, error) {
			a.Cents += cents
			return a.Cents, nil
		}),
		grains.OnWrite(arenaFlip, func(a *arena, _ *grains.Turn, seat int) (bool, error) {
			for len(a.Seats) < arenaSeats {
				a.Seats = append(a.Seats, arenaSeat{Sold: true}, arenaSeat{})
			}
			a.Seats[seat].Sold = !a.Seats[seat].Sold
			return a.Seats[seat].Sold, nil
		}))}
}

// openArenas starts a node on the embedded store, and returns a function that stops it early.
func openArenas(tb testing.TB, cfg quern.Config) (_ *quern.Node, stop func()) {
	tb.Helper()
	cfg.Kinds = arenas()
	cfg.Logger = slog.New(slog.DiscardHandler)
	n, err := quern.Open(tb.Context(), cfg)
	if err != nil {
		tb.Fatal(err)
	}
	stop = sync.OnceFunc(func() { _ = n.Close(context.WithoutCancel(tb.Context())) })
	tb.Cleanup(stop)
	return n, stop
}

// cpuPerCall makes n calls, some at a time, and returns the CPU time of the process for each.
func cpuPerCall(tb testing.TB, n, atOnce int, call func(i int) error) time.Duration {
	tb.Helper()
	var (
		next, failed atomic.Int64
		callers      sync.WaitGroup
	)
	before := machine.CPUTime()
	for range atOnce {
		callers.Go(func() {
			for i := int(next.Add(1)); i <= n; i = int(next.Add(1)) {
				if err := call(i); err != nil && failed.Add(1) == 1 {
					tb.Error(err)
				}
			}
		})
	}
	callers.Wait()
	if failed.Load() > 0 {
		tb.Errorf("%d of %d calls have failed", failed.Load(), n)
	}
	return (machine.CPUTime() - before) / time.Duration(n)
}

func randomID() string { return fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64()) }

// BenchmarkCliffs has 64 callers make keyed writes in the situations that could cost far more than usual. Give
// it a number of writes, as in -benchtime=20000x.
func BenchmarkCliffs(b *testing.B) {
	measure := func(b *testing.B, call func(int) error) {
		b.Helper()
		b.ResetTimer()
		b.ReportMetric(float64(cpuPerCall(b, b.N, 64, call)), "cpu-ns/op")
	}
	pay := func(n *quern.Node, keys int) func(int) error {
		return func(int) error {
			_, err := arenaPay.IdempotencyKey(randomID()).Call(b.Context(), n, strconv.Itoa(rand.IntN(keys)), 1)
			return err
		}
	}
	filled := sync.OnceValue(func() quern.Config {
		const batch = 500
		cfg := quern.Config{DataDir: b.TempDir()}
		n, stop := openArenas(b, cfg)
		defer stop()
		cpuPerCall(b, *cliffResults/batch, 8, func(int) error {
			all := handles.NewBatch(n)
			for range batch {
				arenaPay.IdempotencyKey(randomID()).Batch(all, strconv.Itoa(rand.IntN(1000)), 1)
			}
			return all.Do(b.Context())
		})
		return cfg
	})
	b.Run("restarted", func(b *testing.B) {
		n, _ := openArenas(b, filled())
		measure(b, pay(n, 1000))
	})
	b.Run("million-grains", func(b *testing.B) {
		n, _ := openArenas(b, quern.Config{DataDir: b.TempDir(), ResidentLimit: 20_000})
		measure(b, pay(n, 1_000_000))
	})
	b.Run("one-flag", func(b *testing.B) {
		n, _ := openArenas(b, quern.Config{DataDir: b.TempDir()})
		measure(b, func(int) error {
			_, err := arenaFlip.IdempotencyKey(randomID()).Call(b.Context(), n, "arena", rand.IntN(arenaSeats))
			return err
		})
	})
}
