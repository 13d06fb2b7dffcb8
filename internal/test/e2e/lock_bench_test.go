//go:build system

package e2e

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/handles"
)

// BenchmarkLock acquires and releases locks in process. The 64 callers either have a lock each, or
// contend for the same lock.
func BenchmarkLock(b *testing.B) {
	for name, key := range map[string]func(int) string{
		"own":       func(i int) string { return "k" + strconv.Itoa(i) },
		"contended": func(int) string { return "k" },
	} {
		b.Run(name, func(b *testing.B) {
			node, err := quern.Open(b.Context(), quern.Config{Store: quern.StoreMemory})
			if err != nil {
				b.Fatal(err)
			}
			defer node.Close(context.Background())
			b.ReportAllocs()
			b.ResetTimer()
			var all sync.WaitGroup
			const callers = 64
			for i := range callers {
				all.Go(func() {
					lock, owner := node.Lock(key(i)), strconv.Itoa(i)
					for n := i; n < b.N; n += callers {
						g, err := lock.Grant(context.Background(), handles.LockOptions{Owner: owner, TTL: time.Minute, Wait: time.Minute})
						if err != nil || !g.Held {
							b.Error(g, err)
							return
						}
						if err := lock.Release(context.Background(), g.Token); err != nil {
							b.Error(err)
							return
						}
					}
				})
			}
			all.Wait()
		})
	}
}
