//go:build system

package e2e

import (
	"runtime"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/sys/machine"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// BenchmarkKinds compares user-defined kinds with the built-in counter. The benchmark uses one
// in-process caller and the memory store.
func BenchmarkKinds(b *testing.B) {
	node, err := quern.Open(b.Context(), quern.Config{Store: quern.StoreMemory, Kinds: []*grains.Kind{accounts(), tallies()}})
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = node.Close(b.Context()) }()
	ctx := b.Context()
	flat, in := &quernv1.StreamOrigin{Epoch: 1}, &quernv1.CounterEvent{Value: 1}
	for name, write := range map[string]func() error{
		"counter": func() error { _, err := node.Counter("a").Add(ctx, 1); return err },
		"struct":  func() error { _, err := deposit.Call(ctx, node, "a", 1); return err },
		"slow":    func() error { _, err := topUp.Call(ctx, node, "a", 1); return err },
		"message": func() error { _, err := jump.Call(ctx, node, "a", flat); return err },
		"nested":  func() error { _, err := count.Call(ctx, node, "a", in); return err },
	} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if err := write(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkKindsOverNetwork compares the kinds of BenchmarkKinds over a stream, with 64 and 1,000
// callers.
func BenchmarkKindsOverNetwork(b *testing.B) {
	node, err := quern.Open(b.Context(), quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Kinds: []*grains.Kind{accounts(), tallies()}})
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = node.Close(b.Context()) }()
	c, err := client.Dial(b.Context(), node.GRPCAddr())
	if err != nil {
		b.Fatal(err)
	}
	defer c.Close()
	ctx := b.Context()
	flat := &quernv1.StreamOrigin{Epoch: 1}
	for _, way := range []struct {
		name  string
		write func(key string) error
	}{
		{"counter", func(key string) error { _, err := c.Counter(key).Add(ctx, 1); return err }},
		{"struct", func(key string) error { _, err := deposit.Call(ctx, c, key, 1); return err }},
		{"message", func(key string) error { _, err := jump.Call(ctx, c, key, flat); return err }},
	} {
		for _, callers := range []int{64, 1000} {
			b.Run(way.name+"/"+strconv.Itoa(callers), func(b *testing.B) { writeKeys(b, c, callers, way.write) })
		}
	}
}

// writeKeys runs concurrent callers that write to 1,000 keys.
func writeKeys(b *testing.B, c *client.Client, callers int, write func(key string) error) {
	b.Helper()
	names := make([]string, 1000)
	for i := range names {
		names[i] = "k" + strconv.Itoa(i)
		if err := write(names[i]); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportAllocs()
	b.SetParallelism(max(1, callers/runtime.GOMAXPROCS(0)))
	var first atomic.Int64
	b.ResetTimer()
	cpu, before := machine.CPUTime(), c.Stats()
	b.RunParallel(func(pb *testing.PB) {
		for at := int(first.Add(7907)); pb.Next(); at += 7919 {
			if err := write(names[at%len(names)]); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.ReportMetric(float64(machine.CPUTime()-cpu)/float64(b.N), "cpu-ns/op")
	b.ReportMetric(float64(c.Stats().Operations-before.Operations)/float64(c.Stats().Frames-before.Frames), "ops/frame")
}
