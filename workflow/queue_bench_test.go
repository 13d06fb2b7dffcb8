package workflow_test

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log/slog"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/workflow"
)

var queueBacklog = flag.Int("backlog", 100_000, "the number of waiting jobs in BenchmarkQueueBacklog, in groups of 100")

func openQueueNode(b *testing.B) *quern.Node {
	b.Helper()
	kind := forWorkers(workflow.Limits{Group: workflow.Limit{Running: 1000}})
	node, err := quern.Open(b.Context(), quern.Config{
		DataDir: b.TempDir(), HTTP: "127.0.0.1:0", Kinds: []*grains.Kind{kind}, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = node.Close(context.WithoutCancel(b.Context())) })
	return node
}

// spread calls do with the numbers below n, on 256 goroutines, and returns the CPU time for each call.
func spread(b *testing.B, n int, do func(int) error) time.Duration {
	b.Helper()
	var next atomic.Int64
	var all sync.WaitGroup
	began := machine.CPUTime()
	for range 256 {
		all.Go(func() {
			for i := int(next.Add(1)) - 1; i < n && !b.Failed(); i = int(next.Add(1)) - 1 {
				if err := do(i); err != nil {
					b.Error(err)
				}
			}
		})
	}
	all.Wait()
	return (machine.CPUTime() - began) / time.Duration(n)
}

// BenchmarkQueueBacklog compares the CPU time of a job, which is added, taken and finished, with and without
// a backlog. The empty queue is measured first, so that it pays nothing for the other. Use -benchtime 1x.
func BenchmarkQueueBacklog(b *testing.B) {
	const jobs = 40_000
	node, ctx, groups := openQueueNode(b), b.Context(), *queueBacklog/100
	add := func(n int) error {
		_, err := chores.Add.Call(ctx, node, "main", textJob{Request: strings.Repeat("x", 100), Group: fmt.Sprint(n * 7919 % groups)})
		return err
	}
	perform := func(n int) error {
		if err := add(n); err != nil {
			return err
		}
		leases, err := chores.Take.Call(ctx, node, "main", workflow.Take{})
		if err == nil {
			_, err = chores.Finish.Call(ctx, node, "main", textOutcome{Token: leases[0].Token})
		}
		return err
	}
	spread(b, jobs/2, perform)
	empty := spread(b, jobs, perform)
	filling := spread(b, *queueBacklog, add)
	spread(b, jobs, perform) // the store is still compacting the backlog
	runtime.GC()
	var full time.Duration
	for b.Loop() {
		full = spread(b, jobs, perform)
	}
	b.ReportMetric(float64(empty.Microseconds()), "cpu-µs/job-empty")
	b.ReportMetric(float64(filling.Microseconds()), "cpu-µs/add")
	b.ReportMetric(float64(full.Microseconds()), "cpu-µs/job-backlog")
	b.ReportMetric(float64(full)/float64(empty), "ratio")
}

// BenchmarkQueueIdleWorker measures how long a job takes to reach one of 50 workers that wait over HTTP. The
// time begins before Add, so it includes the job's commit. Each worker must make only one call for a job.
func BenchmarkQueueIdleWorker(b *testing.B) {
	node := openQueueNode(b)
	ctx, stop := context.WithCancel(b.Context())
	var workers sync.WaitGroup
	defer workers.Wait()
	defer stop()
	taken := make(chan []textLease, 50)
	for range cap(taken) {
		workers.Go(func() {
			for {
				leases, err := takeOverHTTP(ctx, node.HTTPAddr())
				if ctx.Err() != nil {
					return
				}
				if err != nil {
					b.Error(err)
				}
				taken <- leases
			}
		})
	}
	var times []time.Duration
	for b.Loop() {
		time.Sleep(5 * time.Millisecond) // the latest worker is waiting again
		began := time.Now()
		_, err := chores.Add.Call(ctx, node, "main", textJob{})
		leases := <-taken
		times = append(times, time.Since(began))
		if err != nil || len(leases) != 1 {
			b.Fatal(leases, err)
		}
		if _, err := chores.Finish.Call(ctx, node, "main", textOutcome{Token: leases[0].Token}); err != nil {
			b.Fatal(err)
		}
	}
	slices.Sort(times)
	for name, percent := range map[string]int{"p50-ms": 50, "p99-ms": 99, "max-ms": 100} {
		b.ReportMetric(times[(len(times)-1)*percent/100].Seconds()*1000, name)
	}
}

func takeOverHTTP(ctx context.Context, addr string) (leases []textLease, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+"/Chores/Take?key=main", strings.NewReader(`{"Wait":"30s"}`))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	err = json.NewDecoder(response.Body).Decode(&leases)
	return leases, err
}
