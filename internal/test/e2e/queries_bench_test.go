//go:build system

package e2e

import (
	"context"
	"errors"
	"flag"
	"iter"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// In these benchmarks, one iteration is one round of each case, and each ratio is a median over the rounds.
// The nodes have the default settings, unless a benchmark says otherwise.

var tiny = flag.Bool("tiny", false, "run the benchmarks of queries on a hundredth of the data")

var byDepot = grains.NewIndex[parcel, int]("Indexed", "byDepot")

func scaled(n int) int {
	if *tiny {
		return n / 100
	}
	return n
}

func parcelKinds() []*grains.Kind {
	indexed := parcels("Indexed", grains.OnIndex(byDepot, func(p *parcel) []int { return []int{p.Depot} }))
	return []*grains.Kind{parcels("Plain"), indexed, parcels("Tracked").TrackChanges()}
}

// openParcels opens nodes with n indexed parcels, ten in each depot, and returns the first node.
func openParcels(b *testing.B, store string, shards uint32, nodes, n int) *quern.Node {
	b.Helper()
	node := openStore(b, nodes, quern.Config{Store: store, Shards: shards, Kinds: parcelKinds()})[0]
	writeParcels(b, node, "Indexed", 4000, n, n, func(i int) int { return i % (n / 10) })
	for ready := false; !ready; {
		for _, err := range byDepot.Find(b.Context(), node, 0) {
			ready = !errors.Is(err, failure.IndexNotReady)
		}
	}
	return node
}

// timeAll returns the seconds that an iteration takes, which must yield n elements.
func timeAll[T any](b *testing.B, n int, all iter.Seq2[T, error]) float64 {
	b.Helper()
	began := time.Now()
	for _, err := range all {
		n--
		if err != nil {
			b.Fatal(err)
		}
	}
	if n != 0 {
		b.Fatalf("%d elements are missing", n)
	}
	return time.Since(began).Seconds()
}

// rounds holds the figures of each round, by unit.
type rounds map[string][]float64

func (r rounds) add(unit string, figure float64) { r[unit] = append(r[unit], figure) }

func (r rounds) report(b *testing.B) {
	b.Helper()
	b.ReportMetric(0, "ns/op")
	for unit, figures := range r {
		b.ReportMetric(quantile(figures, 50), unit)
	}
}

// BenchmarkIndexedWrites compares the rates of durable writes by 64 callers with the rate of plain writes.
func BenchmarkIndexedWrites(b *testing.B) {
	keys, r := scaled(10_000), rounds{}
	node := openParcels(b, quern.StoreEmbedded, 0, 1, keys)
	write := func(name grains.Name, depot int) float64 {
		return writeParcels(b, node, name, 64, keys, keys, func(i int) int { return depot + i%1000 })
	}
	write("Plain", 0)
	write("Tracked", 0)
	for depot := 1; b.Loop(); depot++ {
		changed, plain := write("Indexed", depot), write("Plain", depot)
		r.add("plain-writes/s", plain)
		r.add("changed/plain", changed/plain)
		r.add("unchanged/plain", write("Indexed", depot)/plain)
		r.add("tracked/plain", write("Tracked", depot)/write("Plain", depot))
	}
	r.report(b)
}

// BenchmarkIndexScan compares the rate of a scan, which decodes the states, with the rates of lists of the same
// grains. All go through a client.
func BenchmarkIndexScan(b *testing.B) {
	n, r := scaled(100_000), rounds{}
	c := dialNode(b, openParcels(b, quern.StoreEmbedded, 0, 1, n), client.Options{})
	for b.Loop() {
		keys := timeAll(b, n, handles.Keys(b.Context(), c, "Indexed", handles.KeyOptions{}))
		scan := timeAll(b, n, byDepot.Scan(b.Context(), c, grains.Range[int]{}))
		values := timeAll(b, n, handles.Keys(b.Context(), c, "Indexed", handles.KeyOptions{Values: true}))
		r.add("matches/s", float64(n)/scan)
		r.add("scan/keys", keys/scan)
		r.add("scan/keys-with-states", values/scan)
	}
	r.report(b)
}

// findTen returns the seconds that it takes to find the parcels of a random depot, among n parcels.
func findTen(b *testing.B, node *quern.Node, n int) float64 {
	b.Helper()
	return timeAll(b, 10, byDepot.Find(b.Context(), node, rand.N(n/10)))
}

// BenchmarkFindAmongMany compares the rates at which ten matches are found among 1,000,000 and 10,000 grains.
func BenchmarkFindAmongMany(b *testing.B) {
	few, many, r := scaled(10_000), scaled(1_000_000), rounds{}
	small, large := openParcels(b, quern.StoreEmbedded, 0, 1, few), openParcels(b, quern.StoreEmbedded, 0, 1, many)
	compacted := openParcels(b, quern.StoreEmbedded, 0, 1, few) // unlike small, it has its entries in Pebble
	for _, node := range []*quern.Node{large, compacted} {
		in := &quernv1.MaintenanceServiceCompactRequest{GraceMs: 1}
		if _, err := dialNode(b, node, client.Options{}).CompactStore(b.Context(), in); err != nil {
			b.Fatal(err)
		}
	}
	for b.Loop() {
		amongFew, amongMany := findTen(b, small, few), findTen(b, large, many)
		r.add("many/few-compacted", findTen(b, compacted, few)/amongMany)
		r.add("few-ms", 1000*amongFew)
		r.add("many-ms", 1000*amongMany)
		r.add("many/few", amongFew/amongMany)
	}
	r.report(b)
}

// BenchmarkFollower compares the rate at which a client catches up with the rates of the writes. Each write goes
// to another grain, so the follower skips none.
func BenchmarkFollower(b *testing.B) {
	n, r := scaled(20_000), rounds{}
	node := openParcels(b, quern.StoreEmbedded, 0, 1, 10)
	next, stop := iter.Pull2(grains.Changes[parcel](b.Context(), dialNode(b, node, client.Options{}), "Tracked", ""))
	defer stop()
	for b.Loop() {
		for unit, callers := range map[string]int{"follower/64-callers": 64, "follower/4000-callers": 4000} {
			writes := writeParcels(b, node, "Tracked", callers, n, n, func(int) int { return 1 })
			began := time.Now() // includes the follower's pause after it has caught up
			for seen := 0; seen < n; {
				page, err, _ := next()
				seen += len(page.Changes)
				if err != nil {
					b.Fatal(err)
				}
			}
			rate := float64(n) / time.Since(began).Seconds()
			r.add("changes/s", rate)
			r.add(unit, rate/writes)
		}
	}
	r.report(b)
}

// onEachStore runs a benchmark on each store, with 256 shards and n parcels. The function cpu returns the CPU
// time of the nodes and of PostgreSQL.
func onEachStore(b *testing.B, n int, run func(b *testing.B, node *quern.Node, cpu func() time.Duration)) {
	b.Helper()
	for _, name := range []string{quern.StoreMemory, quern.StoreEmbedded, quern.StoreReplicated, "postgres", "memory-cluster"} {
		b.Run(name, func(b *testing.B) {
			store, nodes, cpu := name, 1, machine.CPUTime
			switch name {
			case quern.StoreReplicated:
				nodes = 3
			case "memory-cluster":
				store, nodes = quern.StoreMemory, 3
			case "postgres":
				server := testservice.Postgres(b)
				store, cpu = server.URL(), func() time.Duration { return machine.CPUTime() + server.CPU() }
			}
			run(b, openParcels(b, store, 256, nodes, n), cpu)
		})
	}
}

// BenchmarkSmallQuery measures the latency with which one caller finds ten matches among 10,000 grains.
func BenchmarkSmallQuery(b *testing.B) {
	n := scaled(10_000)
	onEachStore(b, n, func(b *testing.B, node *quern.Node, _ func() time.Duration) {
		b.Helper()
		var took []float64
		for b.Loop() {
			took = append(took, 1000*findTen(b, node, n))
		}
		b.ReportMetric(quantile(took, 50), "p50-ms")
		b.ReportMetric(quantile(took, 99), "p99-ms")
	})
}

// BenchmarkIdleFollower measures the share of a core that is used with and without a follower, while nothing
// changes. A round takes 27 s.
func BenchmarkIdleFollower(b *testing.B) {
	n := scaled(10_000)
	onEachStore(b, 10, func(b *testing.B, node *quern.Node, cpu func() time.Duration) {
		b.Helper()
		writeParcels(b, node, "Tracked", 4000, n, n, func(int) int { return 1 })
		percent := func(d time.Duration) float64 {
			before := cpu()
			<-time.After(d)
			return 100 * float64(cpu()-before) / float64(d)
		}
		r, c := rounds{}, dialNode(b, node, client.Options{})
		for b.Loop() {
			ctx, cancel := context.WithCancel(b.Context())
			var follower sync.WaitGroup
			follower.Go(func() {
				for _, err := range grains.Changes[parcel](ctx, c, "Tracked", "") {
					if err != nil && ctx.Err() == nil {
						b.Error(err)
					}
				}
			})
			percent(7 * time.Second) // the follower slows down
			with := percent(10 * time.Second)
			cancel()
			follower.Wait()
			without := percent(10 * time.Second)
			r.add("idle-%core", without)
			r.add("follower-%core", with-without)
		}
		r.report(b)
	})
}
