//go:build system

package e2e

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/sys/machine"
)

// In the fan-out case, one turn sends this many messages.
const spreads = 10

// BenchmarkSend compares messages between grains with plain writes, using 64 callers and 1,000
// grains. The measurement lasts until the last message has been applied.
func BenchmarkSend(b *testing.B) {
	put := grains.Write[int64, int64]("Pot", "Put")
	pass := grains.Write[string, int64]("Pot", "Pass")
	spread := grains.Write[int64, int64]("Pot", "Spread")
	keys := make([]string, 1000)
	for i := range keys {
		keys[i] = fmt.Sprint("pot-", i)
	}
	var applied atomic.Int64
	pots := grains.New("Pot",
		grains.OnWrite(put, func(p *purse, _ *grains.Turn, n int64) (int64, error) {
			applied.Add(1)
			p.Cents += n
			return p.Cents, nil
		}),
		grains.OnWrite(pass, func(p *purse, t *grains.Turn, to string) (int64, error) {
			p.Cents--
			put.Send(t, to, 1)
			return p.Cents, nil
		}),
		grains.OnWrite(spread, func(p *purse, t *grains.Turn, from int64) (int64, error) {
			p.Cents -= spreads
			for i := range int64(spreads) {
				put.Send(t, keys[(from*7+i*13+1)%int64(len(keys))], 1)
			}
			return p.Cents, nil
		}))
	for _, store := range []string{quern.StoreMemory, quern.StoreEmbedded} {
		config := quern.Config{Store: store, Kinds: []*grains.Kind{pots}}
		if store == quern.StoreEmbedded {
			config.DataDir = b.TempDir()
		}
		node, err := quern.Open(b.Context(), config)
		if err != nil {
			b.Fatal(err)
		}
		for _, way := range []struct {
			name string
			call func(i int) error
		}{
			{"write", func(i int) error { _, err := put.Call(b.Context(), node, keys[i%len(keys)], 1); return err }},
			{"send", func(i int) error {
				_, err := pass.Call(b.Context(), node, keys[i%len(keys)], keys[(i*7+1)%len(keys)])
				return err
			}},
			{"send-10", func(i int) error {
				if i%spreads != 0 {
					return nil
				}
				_, err := spread.Call(b.Context(), node, keys[i%len(keys)], int64(i))
				return err
			}},
		} {
			b.Run(store+"/"+way.name, func(b *testing.B) {
				b.ReportAllocs()
				before, cpu := applied.Load(), machine.CPUTime()
				var next atomic.Int64
				var callers sync.WaitGroup
				for range 64 {
					callers.Go(func() {
						for i := next.Add(1); i <= int64(b.N); i = next.Add(1) {
							if err := way.call(int(i)); err != nil {
								b.Error(err)
								return
							}
						}
					})
				}
				callers.Wait()
				for applied.Load()-before < int64(b.N)/spreads*spreads && !b.Failed() {
					runtime.Gosched()
				}
				b.ReportMetric(float64(machine.CPUTime()-cpu)/float64(b.N), "cpu-ns/op")
			})
		}
		if err := node.Close(b.Context()); err != nil {
			b.Error(err)
		}
	}
}
