//go:build system

package e2e

import (
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
)

// A parcel is the state of the kinds that the benchmarks of indexes write.
type parcel struct {
	Depot  int
	Grams  int
	Sender string
}

// parcels declares a kind of parcels with the given further parts.
func parcels(name grains.Name, parts ...grains.Part[parcel]) *grains.Kind {
	return grains.New(name, append(parts, grains.OnWrite(putParcel(name), func(p *parcel, _ *grains.Turn, in parcel) (struct{}, error) {
		*p = in
		return struct{}{}, nil
	}))...)
}

func putParcel(name grains.Name) grains.WriteMethod[parcel, struct{}] {
	return grains.Write[parcel, struct{}](name, "Put")
}

// writeParcels makes n writes with the given number of callers, and returns the writes per second. Write
// number i goes to the grain i modulo keys.
func writeParcels(b *testing.B, node *quern.Node, name grains.Name, callers, n, keys int, depot func(i int) int) float64 {
	b.Helper()
	put, began := putParcel(name), time.Now()
	var next atomic.Int64
	var all sync.WaitGroup
	for range callers {
		all.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				in := parcel{Depot: depot(i), Grams: began.Nanosecond() + i + 1, Sender: "a customer"}
				if _, err := put.Call(b.Context(), node, "parcel"+strconv.Itoa(i%keys), in); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	all.Wait()
	return float64(n) / time.Since(began).Seconds()
}

// BenchmarkDurableWrites writes to a kind without indexes, with 64 callers. This file uses no index, so it
// also compiles with earlier commits, for a comparison.
func BenchmarkDurableWrites(b *testing.B) {
	node, err := quern.Open(b.Context(), quern.Config{DataDir: b.TempDir(), Kinds: []*grains.Kind{parcels("Plain")}})
	if err != nil {
		b.Fatal(err)
	}
	defer node.Close(b.Context())
	const keys = 10_000
	one := func(int) int { return 1 }
	writeParcels(b, node, "Plain", 1000, keys, keys, one)
	b.ResetTimer()
	b.ReportMetric(writeParcels(b, node, "Plain", 64, b.N, keys, one), "writes/s")
	b.StopTimer()
}
