//go:build system

package e2e

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/sys/machine"
)

// BenchmarkTLS runs 50 callers with batches of 16 operations. The benchmark alternates between
// plain text and TLS, so that other load on the machine affects both cases equally. The benchmark
// reports the median throughput and CPU time per operation with TLS, as ratios to plain text.
func BenchmarkTLS(b *testing.B) {
	const callers, batch = 50, 16
	dir := certified(b, "")
	cfg := secure(quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0"}, dir)
	cfg.AllowPlaintext = true
	node, err := quern.Open(b.Context(), cfg)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = node.Close(context.Background()) })
	secured, err := client.TLSFiles(filepath.Join(dir, "ca.crt"), "", "")
	if err != nil {
		b.Fatal(err)
	}
	secured.ServerName = certs.NodeName("")
	names := make([]string, 10_000)
	for i := range names {
		names[i] = "k" + strconv.Itoa(i)
	}
	for _, connections := range []int{1, callers} {
		b.Run(fmt.Sprintf("connections=%d", connections), func(b *testing.B) {
			var ways [2]*client.Client
			for i, o := range []client.Options{{}, {TLS: secured}} {
				o.Connections = connections
				c, err := client.DialWith(b.Context(), node.GRPCAddr(), o)
				if err != nil {
					b.Fatal(err)
				}
				defer c.Close()
				addAll(b, c, names, 0, 100, len(names)*3)
				ways[i] = c
			}
			const round = callers * batch * 100
			var times, costs []float64
			for b.Loop() {
				var took, cpu [2]time.Duration
				for i, c := range ways {
					began, before := time.Now(), machine.CPUTime()
					var all sync.WaitGroup
					for caller := range callers {
						all.Go(func() { addAll(b, c, names, caller, batch, round/callers) })
					}
					all.Wait()
					took[i], cpu[i] = time.Since(began), machine.CPUTime()-before
				}
				times = append(times, float64(took[0])/float64(took[1]))
				costs = append(costs, float64(cpu[1])/float64(cpu[0]))
			}
			b.ReportMetric(median(times), "throughput")
			b.ReportMetric(median(costs), "cpu")
		})
	}
}

func median(all []float64) float64 {
	slices.Sort(all)
	return all[len(all)/2]
}
