package txn_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
)

// BenchmarkDurable has 64 callers use 10,000 accounts on a node with the embedded store and default settings.
func BenchmarkDurable(b *testing.B) {
	const callers = 64
	n, err := node.Open(b.Context(), node.Config{DataDir: b.TempDir(), Kinds: []*grains.Kind{accounts()}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = n.Close(context.WithoutCancel(b.Context())) }()
	anyKey := func() string { return fmt.Sprint(rand.IntN(10_000)) }
	commit := func(keys ...string) error {
		txn := handles.NewTxn(n, keys[0])
		for _, key := range keys {
			add.In(txn, key, 1)
		}
		return txn.Commit(b.Context())
	}
	for _, load := range []struct {
		name string
		call func() error
	}{
		{"plain", func() error { _, err := add.Call(b.Context(), n, anyKey(), 1); return err }},
		{"one-shard", func() error { tag := fmt.Sprint("{", rand.IntN(5000), "}"); return commit(tag+"a", tag+"b") }},
		{"two-shards", func() error { return commit(anyKey(), anyKey()) }},
		{"hot-home", func() error { return commit("hot", anyKey()) }},
		{"hot-away", func() error { return commit(anyKey(), "hot") }},
		{"eight", func() error {
			return commit(anyKey(), anyKey(), anyKey(), anyKey(), anyKey(), anyKey(), anyKey(), anyKey())
		}},
	} {
		b.Run(load.name, func(b *testing.B) {
			b.ReportAllocs()
			var started atomic.Int64
			var all sync.WaitGroup
			for range callers {
				all.Go(func() {
					for started.Add(1) <= int64(b.N) {
						if err := load.call(); err != nil {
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
