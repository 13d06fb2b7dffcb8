//go:build system

package e2e

import (
	"context"
	"fmt"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/sys/machine"
)

// seats is a range of seats, each of which has a reminder while it is held.
type seats struct {
	From, N int
	For     time.Duration
}

var (
	holdSeats   = grains.Write[seats, int]("Sale", "Hold")
	releaseSeat = grains.Write[int, int]("Sale", "Release")
	expireSeat  = grains.Write[int, int]("Sale", "Expire")
)

// openSale starts a node whose grain "sale" calls a function for each reminder.
func openSale(b *testing.B, store string, expired func()) *quern.Node {
	b.Helper()
	cfg := quern.Config{Store: store, Kinds: []*grains.Kind{grains.New("Sale",
		grains.OnWrite(holdSeats, func(turns *int, t *grains.Turn, in seats) (int, error) {
			for seat := in.From; seat < in.From+in.N; seat++ {
				expireSeat.Send(t, t.Key(), seat, grains.After(in.For), grains.Named(strconv.Itoa(seat)))
			}
			*turns++
			return 0, nil
		}),
		grains.OnWrite(releaseSeat, func(turns *int, t *grains.Turn, seat int) (int, error) {
			t.Cancel(strconv.Itoa(seat))
			*turns++
			return 0, nil
		}),
		grains.OnWrite(expireSeat, func(turns *int, _ *grains.Turn, _ int) (int, error) {
			expired()
			*turns++
			return 0, nil
		}))}}
	if store == quern.StoreEmbedded {
		cfg.DataDir = b.TempDir()
	}
	node, err := quern.Open(b.Context(), cfg)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = node.Close(context.WithoutCancel(b.Context())) })
	return node
}

func holdMany(b *testing.B, node *quern.Node, n int, d time.Duration) {
	b.Helper()
	for from := 0; from < n; from += 1000 {
		if _, err := holdSeats.Call(b.Context(), node, "sale", seats{from, 1000, d}); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkCallBesideReminders compares calls to a grain that has 100,000 reminders with calls to a
// grain that has none. Each of 16 callers uses a seat of its own, except that "replace-any" goes
// through all seats, so that a commit cannot merge the changes.
func BenchmarkCallBesideReminders(b *testing.B) {
	const callers = 16
	for _, store := range []string{quern.StoreMemory, quern.StoreEmbedded} {
		for _, way := range []string{"write", "replace", "set-cancel", "replace-any"} {
			for _, held := range []int{0, 100_000} {
				b.Run(fmt.Sprintf("%s/%s/reminders=%d", store, way, held), func(b *testing.B) {
					node := openSale(b, store, func() {})
					holdMany(b, node, held, time.Hour)
					call := func(seat, i int) (int, error) {
						switch {
						case way == "write":
							return holdSeats.Call(b.Context(), node, "sale", seats{})
						case way == "replace-any":
							return holdSeats.Call(b.Context(), node, "sale", seats{(seat + 7919*i) % max(held, callers), 1, time.Hour})
						case way == "replace" || i%2 == 0:
							return holdSeats.Call(b.Context(), node, "sale", seats{seat, 1, time.Hour})
						default:
							return releaseSeat.Call(b.Context(), node, "sale", seat)
						}
					}
					runtime.GC()
					b.ResetTimer()
					cpu := machine.CPUTime()
					var all sync.WaitGroup
					for caller := range callers {
						all.Go(func() {
							for i := range b.N / callers {
								if _, err := call(1000*caller, i); err != nil {
									b.Error(err)
									return
								}
							}
						})
					}
					all.Wait()
					b.ReportMetric(float64(machine.CPUTime()-cpu)/float64(b.N), "cpu-ns/op")
				})
			}
		}
	}
}

// BenchmarkFireReminders measures the time from the first to the last of a grain's reminders, which
// are all due.
func BenchmarkFireReminders(b *testing.B) {
	for _, store := range []string{quern.StoreMemory, quern.StoreEmbedded} {
		for _, held := range []int{10_000, 30_000, 100_000} {
			b.Run(fmt.Sprintf("%s/reminders=%d", store, held), func(b *testing.B) {
				var (
					fired     atomic.Int64
					took, cpu time.Duration
				)
				origin, done := time.Now(), make(chan struct{}, 1)
				node := openSale(b, store, func() {
					switch int(fired.Add(1)) % held {
					case 1:
						took -= time.Since(origin)
						cpu -= machine.CPUTime()
					case 0:
						took += time.Since(origin)
						cpu += machine.CPUTime()
						done <- struct{}{}
					}
				})
				for b.Loop() {
					if err := node.PauseGrains(b.Context()); err != nil {
						b.Fatal(err)
					}
					holdMany(b, node, held, 0)
					if err := node.ResumeGrains(b.Context()); err != nil {
						b.Fatal(err)
					}
					<-done
				}
				b.ReportMetric(float64(took)/float64(fired.Load()), "ns/reminder")
				b.ReportMetric(float64(cpu)/float64(fired.Load()), "cpu-ns/reminder")
			})
		}
	}
}
