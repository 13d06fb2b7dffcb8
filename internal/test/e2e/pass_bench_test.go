//go:build system

package e2e

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/machine"
)

// A passWays is a client that calls only the first of two nodes. It has two lists of keys. The
// first node owns the keys in the field named direct, and must forward the calls for the keys in
// the field named passed.
type passWays struct {
	client         *client.Client
	direct, passed []string
}

// passing opens a cluster of two nodes on the memory store, and a client of the first node.
func passing(tb testing.TB) *passWays {
	tb.Helper()
	nodes := openCluster(tb, 2, quern.StoreMemory)
	c, err := client.DialWith(tb.Context(), nodes[0].GRPCAddr(), client.Options{OneNode: true})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = c.Close() })
	w := &passWays{client: c}
	for i := 0; len(w.direct) < 4096 || len(w.passed) < 4096; i++ {
		key := "key:" + strconv.Itoa(i)
		where, err := nodes[0].Where(tb.Context(), key)
		if err != nil {
			tb.Fatal(err)
		}
		if where.GetNode() == nodes[0].Name() {
			w.direct = append(w.direct, key)
		} else {
			w.passed = append(w.passed, key)
		}
	}
	w.direct, w.passed = w.direct[:4096], w.passed[:4096]
	for _, keys := range [][]string{w.direct, w.passed} {
		if err := w.add(tb.Context(), keys, 1, 256, 2*len(keys)); err != nil {
			tb.Fatal(err)
		}
	}
	return w
}

// add makes n increments, spread over the given keys, with the given number of callers and batch
// size.
func (w *passWays) add(ctx context.Context, keys []string, callers, batch, n int) error {
	var all sync.WaitGroup
	errs := make([]error, callers)
	for caller := range callers {
		all.Go(func() {
			at, b := caller*977, handles.NewBatch(w.client)
			for left := n / callers; left > 0 && errs[caller] == nil; left -= batch {
				b.Reset()
				for range batch {
					b.CounterAdd(keys[at%len(keys)], 1)
					at++
				}
				errs[caller] = b.Do(ctx)
			}
		})
	}
	all.Wait()
	return slices.MaxFunc(errs, func(a, b error) int { return boolInt(a != nil) - boolInt(b != nil) })
}

func boolInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// BenchmarkPassedOn measures the total CPU time that the client and both nodes spend on an add in
// a session. The add is either sent directly to the owner or forwarded. Rounds of the two cases
// alternate, and the reported ratios are quantiles over pairs of adjacent rounds.
func BenchmarkPassedOn(b *testing.B) {
	w := passing(b)
	for _, load := range []struct{ callers, batch int }{{1, 1}, {16, 1}, {64, 1}, {1, 16}, {16, 16}, {64, 16}, {1, 100}, {16, 100}} {
		b.Run(fmt.Sprintf("callers=%d/batch=%d", load.callers, load.batch), func(b *testing.B) {
			w.compare(b, 6_400, func(keys []string, n int) error { return w.add(b.Context(), keys, load.callers, load.batch, n) })
		})
	}
	b.Run("columns=1000", func(b *testing.B) {
		w.compare(b, 32_000, func(keys []string, n int) error {
			for ; n > 0; n -= 1000 {
				if _, err := handles.AddMany(b.Context(), w.client, keys[:1000], nil); err != nil {
					return err
				}
			}
			return nil
		})
	})
}

// compare alternates between rounds of direct and of forwarded adds. The argument round is the
// number of adds in each round.
func (w *passWays) compare(b *testing.B, round int, add func(keys []string, n int) error) {
	b.Helper()
	cost := func(keys []string) float64 {
		before := machine.CPUTime()
		if err := add(keys, round); err != nil {
			b.Fatal(err)
		}
		return float64((machine.CPUTime() - before).Nanoseconds()) / float64(round)
	}
	var direct, passed, ratios []float64
	for range max(b.N/round, 1) {
		d, p := cost(w.direct), cost(w.passed)
		direct, passed, ratios = append(direct, d), append(passed, p), append(ratios, p/d)
	}
	b.ReportMetric(quantile(direct, 50), "direct-cpu-ns/op")
	b.ReportMetric(quantile(passed, 50), "passed-cpu-ns/op")
	for _, q := range []int{10, 50, 90} {
		b.ReportMetric(quantile(ratios, q), fmt.Sprintf("ratio-p%d", q))
	}
}

func quantile(of []float64, percent int) float64 {
	of = slices.Sorted(slices.Values(of))
	return of[(len(of)-1)*percent/100]
}
