package data_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/sys/machine"
)

// BenchmarkSnapshots measures the CPU time of calls from the node's own process, on the memory store.
func BenchmarkSnapshots(b *testing.B) {
	type line struct {
		Name  string
		Cents int
	}
	type cart struct {
		Version int
		Slice   []line
		Map     map[string]int
	}
	var (
		fill  = grains.Write[cart, int]("Cart", "Fill")
		write = grains.Write[int, int]("Cart", "Write")
		read  = grains.Read[int, int]("Cart", "Read")
	)
	parts := []grains.Part[cart]{
		grains.OnWrite(fill, func(c *cart, _ *grains.Turn, in cart) (int, error) {
			*c = in
			return 0, nil
		}),
		grains.OnWrite(write, func(c *cart, _ *grains.Turn, _ int) (int, error) {
			c.Version++
			return c.Version, nil
		}),
		grains.OnRead(read, func(c *cart, _ *grains.View, _ int) (int, error) { return c.Version, nil }),
	}
	plain := grains.New("Cart", parts...)
	index := grains.OnIndex(grains.NewIndex[cart, int]("Cart", "lines"), func(c *cart) []int { return []int{len(c.Slice)} })
	indexed := grains.New("Cart", append(parts, index)...)
	full := cart{Map: make(map[string]int)}
	for i := range 1000 {
		name := fmt.Sprint("product-", i)
		full.Slice = append(full.Slice, line{name, i})
		full.Map[name] = i
	}
	for _, state := range []struct {
		name string
		cart cart
	}{{"slice=3", cart{Slice: full.Slice[:3]}}, {"slice=1000", cart{Slice: full.Slice}}, {"map=1000", cart{Map: full.Map}}} {
		for _, op := range []struct {
			name string
			kind *grains.Kind
			call func(context.Context, handles.Invoker, string, int) (int, error)
		}{{"read", plain, read.Call}, {"write", plain, write.Call}, {"indexed", indexed, write.Call}} {
			b.Run(state.name+"/"+op.name, func(b *testing.B) {
				ctx := b.Context()
				n, err := node.Open(ctx, node.Config{Store: node.StoreMemory, Shards: 1, Kinds: []*grains.Kind{op.kind}})
				if err != nil {
					b.Fatal(err)
				}
				defer n.Close(ctx)
				if _, err := fill.Call(ctx, n, "k", state.cart); err != nil {
					b.Fatal(err)
				}
				b.ReportAllocs()
				began := machine.CPUTime()
				for b.Loop() {
					if _, err := op.call(ctx, n, "k", 0); err != nil {
						b.Fatal(err)
					}
				}
				b.ReportMetric(float64(machine.CPUTime()-began)/float64(b.N), "cpu-ns/op")
			})
		}
	}
}
