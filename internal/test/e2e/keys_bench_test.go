//go:build system

package e2e

import (
	"fmt"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/machine"
)

// BenchmarkKeys lists counters through one client. Each listed key counts as one operation.
func BenchmarkKeys(b *testing.B) {
	const all = 1_000_000
	for _, store := range []string{quern.StoreMemory, quern.StoreEmbedded} {
		config := quern.Config{Store: store, Listen: "127.0.0.1:0"}
		if store == quern.StoreEmbedded {
			config.DataDir = b.TempDir()
		}
		node, err := quern.Open(b.Context(), config)
		if err != nil {
			b.Fatal(err)
		}
		keys := make([]string, 10_000)
		for i := 0; i < all; i += len(keys) {
			for j := range keys {
				keys[j] = fmt.Sprintf("page:%07d", i+j)
			}
			if _, err := handles.AddMany(b.Context(), node, keys, nil); err != nil {
				b.Fatal(err)
			}
		}
		c, err := client.Dial(b.Context(), node.GRPCAddr())
		if err != nil {
			b.Fatal(err)
		}
		for name, values := range map[string]bool{"keys": false, "values": true} {
			b.Run(store+"/"+name, func(b *testing.B) {
				cpu := machine.CPUTime()
				for listed := 0; listed < b.N; {
					for _, err := range handles.Keys(b.Context(), c, handles.KindCounter, handles.KeyOptions{Values: values}) {
						if err != nil {
							b.Fatal(err)
						}
						listed++
						if listed == b.N {
							break
						}
					}
				}
				b.ReportMetric(float64(machine.CPUTime()-cpu)/float64(b.N), "cpu-ns/op")
			})
		}
		_ = c.Close()
		if err := node.Close(b.Context()); err != nil {
			b.Error(err)
		}
	}
}
