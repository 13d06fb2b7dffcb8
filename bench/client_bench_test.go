//go:build system

package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// BenchmarkBesideClient compares the generator's CPU time per operation with the CPU time of a
// plain loop that makes the same calls through the same client. The generator and the loop
// alternate every half second. The node runs in a separate process. The metric "ratio" is the
// median ratio over all alternations.
func BenchmarkBesideClient(b *testing.B) {
	binary, err := nodeproc.Build(b.Context(), b.TempDir(), false)
	if err != nil {
		b.Fatal(err)
	}
	node, err := nodeproc.Serve(binary, b.TempDir(), "--store=memory", "--listen=127.0.0.1:0", "--http=127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(node.Kill)
	at, err := node.Ready(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	c, err := client.Dial(b.Context(), at.GRPC)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = c.Close() })
	for _, load := range []Config{
		{Workload: "counter-add", Concurrency: 64, Pipeline: 1},
		{Workload: "counter-add", Concurrency: 50, Pipeline: 16},
		{Workload: "counter-add", Concurrency: 50, Pipeline: 128},
		{Workload: "map-put", Concurrency: 50, Pipeline: 128},
	} {
		b.Run(fmt.Sprintf("%s/%dx%d", load.Workload, load.Concurrency, load.Pipeline), func(b *testing.B) {
			load.Target, load.Duration = c, 500*time.Millisecond
			if err := load.complete(); err != nil {
				b.Fatal(err)
			}
			plain, checked := newPlainLoad(&load), newGenerator(&load)
			checked.addWorkers()
			checked.plan(load.Duration)
			runs := [2]func() int64{plain.run, func() int64 {
				before := checked.series.latency.TotalCount()
				checked.run(b.Context())
				return checked.series.latency.TotalCount() - before
			}}
			var plainCosts, checkedCosts, ratios []float64
			for turn := -1; turn < 0 || b.Loop(); turn++ {
				var costs [2]float64
				for i := range costs {
					i = (i + turn) & 1
					costs[i] = costOf(runs[i])
				}
				if turn >= 0 { // the first iteration only warms up sessions and buffers
					plainCosts, checkedCosts, ratios = append(plainCosts, costs[0]), append(checkedCosts, costs[1]), append(ratios, costs[1]/costs[0])
				}
			}
			if plain.err.Load() != nil || len(checked.recorders[0].reasons) > 0 {
				b.Fatal("operations failed: ", plain.err.Load(), checked.recorders[0].reasons)
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(median(plainCosts), "plain-cpu-ns")
			b.ReportMetric(median(checkedCosts), "checked-cpu-ns")
			b.ReportMetric(median(ratios), "ratio")
		})
	}
}

func median(all []float64) float64 {
	slices.Sort(all)
	return all[len(all)/2]
}

// costOf calls the given function, and returns the CPU nanoseconds that this process used per
// operation.
func costOf(run func() (operations int64)) float64 {
	runtime.GC()
	cpu := machine.CPUTime()
	n := run()
	return float64(machine.CPUTime()-cpu) / float64(n)
}

// plainLoad sends the same operations as the generator, but checks only for errors.
type plainLoad struct {
	*Config
	names   []string
	callers [][]*flight
	err     atomic.Pointer[error]
}

func newPlainLoad(load *Config) *plainLoad {
	p := &plainLoad{Config: load, callers: make([][]*flight, load.Concurrency)}
	names := newKeyNames(load.Prefix, load.Keys)
	for i := range load.Keys {
		p.names = append(p.names, names.name(i))
	}
	for i := range p.callers {
		for range load.Pipeline {
			p.callers[i] = append(p.callers[i], load.workload.flight(&worker{entries: &entries{payloads: newPayloads(load.Run, max(MinPayload, load.Payload))}}))
		}
	}
	return p
}

func (p *plainLoad) run() int64 {
	var all sync.WaitGroup
	var sum atomic.Int64
	end := time.Now().Add(p.Duration)
	ctx, cancel := context.WithDeadline(context.Background(), end.Add(p.Grace))
	defer cancel()
	for i, flights := range p.callers {
		all.Go(func() {
			n, random, ops := 0, rand.New(rand.NewPCG(p.Seed, uint64(i))), make([]*handles.Operation, len(flights))
			for i, f := range flights {
				ops[i] = &f.op
			}
			for ; time.Now().Before(end); n += len(ops) {
				for _, f := range flights {
					f.op.Key = p.names[random.IntN(p.Keys)]
					*f.name = f.op.Key
				}
				if err := invoke(ctx, p.Target, ops); err != nil {
					p.err.Store(&err)
					return
				}
			}
			sum.Add(int64(n))
		})
	}
	all.Wait()
	return sum.Load()
}

func invoke(ctx context.Context, to handles.Invoker, ops []*handles.Operation) error {
	if len(ops) == 1 {
		return to.Invoke(ctx, ops[0])
	}
	handles.InvokeAll(ctx, to, ops)
	for _, op := range ops {
		if op.Err != nil {
			return op.Err
		}
	}
	return nil
}
