//go:build system

package e2e

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/sys/machine"
)

// BenchmarkTasks compares empty tasks with plain writes, using the embedded store and 1,000
// grains. Each task is started by a call of its own. After the last result has been applied, a
// final write to each grain makes the results durable. The measurement includes those final
// writes.
func BenchmarkTasks(b *testing.B) {
	put := grains.Write[int64, int64]("Pot", "Put")
	start := grains.Write[int64, int64]("Pot", "Start")
	nothing := grains.NewTask[int64, int64]("Pot", "Nothing")
	keys := make([]string, 1000)
	for i := range keys {
		keys[i] = fmt.Sprint("pot-", i)
	}
	var open sync.WaitGroup // the tasks whose results have not been applied
	pots := grains.New("Pot",
		grains.OnWrite(put, func(p *purse, _ *grains.Turn, n int64) (int64, error) {
			p.Cents += n
			return p.Cents, nil
		}),
		grains.OnWrite(start, func(p *purse, t *grains.Turn, n int64) (int64, error) {
			nothing.Start(t, n)
			return p.Cents, nil
		}),
		grains.OnTask(nothing, func(_ *grains.TaskTurn, n int64) (int64, error) { return n, nil },
			func(p *purse, _ *grains.Turn, r grains.Result[int64, int64]) error {
				p.Cents += r.Reply
				open.Done()
				return nil
			}))
	node, err := quern.Open(b.Context(), quern.Config{DataDir: b.TempDir(), Kinds: []*grains.Kind{pots}})
	if err != nil {
		b.Fatal(err)
	}
	callAll := func(b *testing.B, m grains.WriteMethod[int64, int64], calls, callers int) {
		b.Helper()
		var (
			next atomic.Int64
			all  sync.WaitGroup
		)
		for range callers {
			all.Go(func() {
				for i := next.Add(1); i <= int64(calls) && !b.Failed(); i = next.Add(1) {
					if _, err := m.Call(b.Context(), node, keys[i%int64(len(keys))], 1); err != nil {
						b.Error(err)
					}
				}
			})
		}
		all.Wait()
		if b.Failed() {
			b.FailNow()
		}
	}
	for _, callers := range []int{64, 1024} {
		for _, way := range []string{"write", "task"} {
			b.Run(fmt.Sprintf("callers=%d/%s", callers, way), func(b *testing.B) {
				b.ReportAllocs()
				cpu, method := machine.CPUTime(), put
				if way == "task" {
					method = start
					open.Add(b.N)
				}
				callAll(b, method, b.N, callers)
				open.Wait()
				callAll(b, put, len(keys), len(keys))
				b.ReportMetric(float64(machine.CPUTime()-cpu)/float64(b.N), "cpu-ns/op")
			})
		}
	}
	if err := node.Close(b.Context()); err != nil {
		b.Error(err)
	}
}
