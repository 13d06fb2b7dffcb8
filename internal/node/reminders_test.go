package node_test

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
)

// BenchmarkReminders measures what it takes that a grain is to be reminded tomorrow: the
// memory beside that of a grain without a reminder, and the time until all were reminded.
func BenchmarkReminders(b *testing.B) {
	const count = 100_000
	touch := grains.Write[bool, struct{}]("Sleeper", "Touch")
	kind := grains.New("Sleeper", grains.OnWrite(touch, func(s *ledger, t *grains.Turn, remind bool) (struct{}, error) {
		s.Sent++
		if remind {
			touch.Send(t, t.Key(), false, grains.After(24*time.Hour))
		}
		return struct{}{}, nil
	}))
	heap := func() float64 {
		runtime.GC()
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}
	for b.Loop() {
		var bytes [2]float64
		for i, remind := range []bool{false, true} {
			before := heap()
			n, err := node.Open(b.Context(), node.Config{Store: node.StoreEmbedded, DataDir: b.TempDir(), Kinds: []*grains.Kind{kind}, Logger: slog.New(slog.DiscardHandler)})
			if err != nil {
				b.Fatal(err)
			}
			done := make(chan error, 64)
			for c := range cap(done) {
				go func() {
					var err error
					for k := c; k < count && err == nil; k += cap(done) {
						_, err = touch.Call(b.Context(), n, fmt.Sprint("sleeper-", k), remind)
					}
					done <- err
				}()
			}
			for range cap(done) {
				if err := <-done; err != nil {
					b.Fatal(err)
				}
			}
			time.Sleep(12 * time.Second) //nolint:forbidigo // until their mailboxes rest
			bytes[i] = heap() - before
			if err := n.Close(context.WithoutCancel(b.Context())); err != nil {
				b.Fatal(err)
			}
		}
		b.ReportMetric((bytes[1]-bytes[0])/count, "bytes/reminder")
		b.ReportMetric(bytes[0]/count, "bytes/grain")
	}
}
