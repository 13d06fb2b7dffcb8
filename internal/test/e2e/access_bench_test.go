//go:build system

package e2e

import (
	"path/filepath"
	"strconv"
	"sync"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
)

// BenchmarkAccess measures the cost of access control by running with and without an access file.
// The load comes from 50 callers that share one client, and each batch increments 16 counters.
func BenchmarkAccess(b *testing.B) {
	path := filepath.Join(b.TempDir(), "access.yaml")
	accessFile(b, path, []string{"one"}, "write counter page:*", "read map *", "write lock nightly")
	keys := make([]string, 1000)
	for i := range keys {
		keys[i] = "page:" + strconv.Itoa(i)
	}
	for name, file := range map[string]string{"open": "", "enforced": path} {
		b.Run(name, func(b *testing.B) {
			n, err := quern.Open(b.Context(), quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Access: file})
			if err != nil {
				b.Fatal(err)
			}
			defer n.Close(b.Context())
			c, err := client.DialWith(b.Context(), n.GRPCAddr(), client.Options{Token: func() (string, error) { return "one", nil }})
			if err != nil {
				b.Fatal(err)
			}
			defer c.Close()
			const callers, together = 50, 16
			b.ResetTimer()
			var all sync.WaitGroup
			for caller := range callers {
				all.Go(func() {
					batch := handles.NewBatch(c)
					for range b.N/callers/together + 1 {
						batch.Reset()
						for j := range together {
							batch.CounterAdd(keys[(caller*together+j)%len(keys)], 1)
						}
						if err := batch.Do(b.Context()); err != nil {
							b.Error(err)
						}
					}
				})
			}
			all.Wait()
		})
	}
}
