//go:build long

package peers

import (
	"context"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
)

// BenchmarkStates runs only Quern's side of TestCompareStates, for profiling.
func BenchmarkStates(b *testing.B) {
	benchmarkStates(b, inProcess, func(b *testing.B) handles.Invoker {
		b.Helper()
		return openNode(b, 0)
	})
}

// BenchmarkDurableStates runs Quern's side of TestCompareDurableStates. The client and the node
// run in one process, so that one profile shows both.
func BenchmarkDurableStates(b *testing.B) {
	benchmarkStates(b, overLoopback, func(b *testing.B) handles.Invoker {
		b.Helper()
		node, err := quern.Open(b.Context(), quern.Config{DataDir: b.TempDir(), Listen: "127.0.0.1:0", Kinds: workloadKinds()})
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() {
			if err := node.Close(context.WithoutCancel(b.Context())); err != nil {
				b.Error(err)
			}
		})
		return connect(b, node.GRPCAddr(), client.Options{})
	})
}

func benchmarkStates(b *testing.B, callers int, open func(*testing.B) handles.Invoker) {
	b.Helper()
	keys := Keys("k", 1000)
	for _, w := range workloads {
		for i, form := range []string{"struct", "protobuf"} {
			b.Run(w.name+"/"+form, func(b *testing.B) {
				to := open(b)
				write := []writeFunc{w.structs(b.Context(), to), w.message(b.Context(), to)}[i]
				for _, key := range keys { // The first write fills the state.
					if _, err := write(key, request{articles[0], 1}); err != nil {
						b.Fatal(err)
					}
				}
				b.SetParallelism(max(1, callers/runtime.GOMAXPROCS(0)))
				b.ResetTimer()
				b.RunParallel(func(pb *testing.PB) {
					for pb.Next() {
						if _, err := write(keys[rand.IntN(len(keys))], request{articles[rand.IntN(len(articles))], 1}); err != nil {
							b.Error(err)
							return
						}
					}
				})
			})
		}
	}
}
