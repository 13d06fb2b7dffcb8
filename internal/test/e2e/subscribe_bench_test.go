//go:build system

package e2e

import (
	"fmt"
	"runtime"
	"runtime/metrics"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
)

// BenchmarkSubscribers compares two ways to reach 100,000 grains. In the first, the grains are
// subscribers, and one feed entry is delivered to all of them. In the second, 1,000 callers make
// one plain write to each grain. Both cases run on the embedded store with the default settings,
// and their changes are durable when the measurement ends. The metric "ratio" is the rate of
// deliveries divided by the rate of writes. The metric "live-MiB" is the peak growth of the live
// heap during a delivery, as seen by the garbage collections that ran meanwhile.
func BenchmarkSubscribers(b *testing.B) {
	const subscribers, callers = 100_000, 1000
	var (
		payouts = grains.NewFeed[int64]("Fund", "payouts")
		enroll  = grains.Write[[]string, struct{}]("Fund", "Enroll")
		payOut  = grains.Write[int64, uint64]("Fund", "PayOut")
		put     = grains.Write[int64, struct{}]("Saver", "Put")
		collect = grains.Write[grains.Entry[int64], struct{}]("Saver", "Collect")
	)
	var collected atomic.Int64
	delivered := make(chan struct{}, 1)
	node, err := quern.Open(b.Context(), quern.Config{DataDir: b.TempDir(), Kinds: []*grains.Kind{
		grains.New("Fund",
			grains.OnWrite(enroll, func(_ *purse, t *grains.Turn, keys []string) (struct{}, error) {
				for _, key := range keys {
					payouts.Subscribe(t, collect, key)
				}
				return struct{}{}, nil
			}),
			grains.OnWrite(payOut, func(_ *purse, t *grains.Turn, cents int64) (uint64, error) { return payouts.Append(t, cents), nil }),
		).Keeps(payouts),
		grains.New("Saver",
			grains.OnWrite(put, func(p *purse, _ *grains.Turn, cents int64) (struct{}, error) {
				p.Cents += cents
				return struct{}{}, nil
			}),
			grains.OnWrite(collect, func(p *purse, _ *grains.Turn, e grains.Entry[int64]) (struct{}, error) {
				p.Cents += e.Value
				if collected.Add(1)%subscribers == 0 {
					delivered <- struct{}{}
				}
				return struct{}{}, nil
			})),
	}})
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = node.Close(b.Context()) }()
	keys := make([]string, subscribers)
	for i := range keys {
		keys[i] = fmt.Sprint("saver-", i)
	}
	for some := range slices.Chunk(keys, 5000) {
		if _, err := enroll.Call(b.Context(), node, "fund", some); err != nil {
			b.Fatal(err)
		}
	}
	write := func(keys []string) {
		var next atomic.Int64
		var all sync.WaitGroup
		for range callers {
			all.Go(func() {
				for i := next.Add(1) - 1; i < int64(len(keys)); i = next.Add(1) - 1 {
					if _, err := put.Call(b.Context(), node, keys[i], 1); err != nil {
						b.Error(err)
						return
					}
				}
			})
		}
		all.Wait()
	}
	publish := func() {
		if _, err := payOut.Call(b.Context(), node, "fund", 1); err != nil {
			b.Fatal(err)
		}
		<-delivered
		write(keys[:callers]) // these writes reach every shard, so they wait for the last deliveries to be durable
	}
	write(keys)
	cold := timed(publish)
	var writing, publishing time.Duration
	var grown int64
	for b.Loop() {
		runtime.GC()
		writing += timed(func() { write(keys) })
		runtime.GC()
		before, sampled := liveHeap(), sampleLiveHeap()
		publishing += timed(publish)
		grown = max(grown, sampled()-before)
	}
	b.ReportMetric(float64(b.N*subscribers)/writing.Seconds(), "writes/s")
	b.ReportMetric(float64(b.N*subscribers)/publishing.Seconds(), "deliveries/s")
	b.ReportMetric(subscribers/cold.Seconds(), "first-deliveries/s") // the first entry also loads each subscriber's inbox
	b.ReportMetric(writing.Seconds()/publishing.Seconds(), "ratio")
	b.ReportMetric(float64(grown)/(1<<20), "live-MiB")
}

func timed(f func()) time.Duration {
	began := time.Now()
	f()
	return time.Since(began)
}

// liveHeap returns the bytes that the latest garbage collection found in use.
func liveHeap() int64 {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample)
	return int64(sample[0].Value.Uint64())
}

// sampleLiveHeap samples liveHeap until the returned function is called. That function returns the
// highest sample.
func sampleLiveHeap() (stop func() int64) {
	stopped, highest := make(chan struct{}), make(chan int64)
	go func() {
		ticker := time.NewTicker(5 * time.Millisecond)
		defer ticker.Stop()
		for most := int64(0); ; {
			most = max(most, liveHeap())
			select {
			case <-ticker.C:
			case <-stopped:
				highest <- most
				return
			}
		}
	}()
	return func() int64 {
		close(stopped)
		return <-highest
	}
}
