package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/bench"
	"github.com/quern-io/quern/internal/sys/machine"
)

type benchCoresCommand struct {
	Store    string `default:"embedded" enum:"embedded,memory" placeholder:"STORE" help:"Store to use: 'embedded' for a store in a temporary directory, or 'memory'."`
	Workload string `placeholder:"NAME" suggest:"${workloads}" help:"Workload to run, as for 'bench run' (default grain)."`
	mixFlags
	Keys        *int          `placeholder:"N" help:"Number of keys, as for 'bench run'."`
	Duration    time.Duration `default:"5s" placeholder:"D" help:"How long to measure each number of cores, after a warm-up of a fifth of that time."`
	Concurrency int           `default:"1000" placeholder:"N" help:"Number of workers. Each one waits for its reply before it sends again."`
	format
}

// Run measures a new node for each number of cores, and prints each result at once.
func (k *benchCoresCommand) Run(ctx context.Context, a *app, parsed *kong.Context) error {
	if err := k.parseMix(parsed, k.Workload); err != nil {
		return err
	}
	if len(k.calls) == 0 {
		k.Workload = cmp.Or(k.Workload, "grain")
	}
	if err := checkLoad(k.Workload, k.Duration, k.Concurrency, k.Keys); err != nil {
		return err
	}
	ctx, release := untilSignal(ctx)
	defer release()
	var oneCore float64
	for _, cores := range coreCounts(machine.Processors(), runtime.NumCPU()) {
		r, err := k.measure(ctx, a, cores)
		if err != nil {
			return err
		}
		if err := checkRate(r); err != nil {
			_ = r.WriteSummary(a.stderr) // the error below matters more
			return fmt.Errorf("with GOMAXPROCS=%d, %w", cores, err)
		}
		if k.JSON {
			r.Cores = cores
			a.printJSON(r)
			continue
		}
		if cores == 1 {
			oneCore = r.OpsPerSec
			fmt.Fprintln(a.stdout, "CORES       OPS/S  SPEEDUP  BUSY CORES         P99")
		}
		fmt.Fprintf(a.stdout, "%-5d  %10.0f  %7.2f  %10.1f  %7.2f ms\n",
			cores, r.OpsPerSec, r.OpsPerSec/oneCore, r.CPUSeconds/r.DurationS, r.LatencyUS.P99/1000)
		for _, c := range r.Calls {
			fmt.Fprintf(a.stdout, "       %s: %s\n", c.Method, c.Summary())
		}
		for _, note := range r.Notes {
			fmt.Fprintf(a.stdout, "       note: %s\n", note)
		}
	}
	return nil
}

// coreCounts returns the powers of two below the number of usable cores, and then that number.
func coreCounts(allowed float64, present int) []int {
	usable := max(1, min(int(allowed), present))
	var counts []int
	for n := 1; n < usable; n *= 2 {
		counts = append(counts, n)
	}
	return append(counts, usable)
}

// measure opens the node after it has limited the cores, because a node sizes its workers at its start.
func (k *benchCoresCommand) measure(ctx context.Context, a *app, cores int) (*bench.Result, error) {
	runtime.GC() // the previous node's garbage must not count against this one
	previous := runtime.GOMAXPROCS(cores)
	defer runtime.GOMAXPROCS(previous)
	to, store, stop, err := a.openEmbedded(ctx, k.Store, k.calls)
	if err != nil {
		return nil, err
	}
	bar := newProgress(a.stderr)
	defer bar.clear()
	r, err := bench.Run(ctx, bench.Config{
		Target: to[0], TargetName: bench.Embedded, Store: store, Workload: k.Workload,
		Calls: k.calls, IdempotencyKeys: k.IdempotencyKeys, Keys: valueOf(k.Keys),
		Duration: k.Duration, Warmup: k.Duration / 5, Concurrency: k.Concurrency, Progress: bar.show,
	})
	return r, errors.Join(err, stop())
}

// checkRate returns an error if the rate of a run cannot be compared with that of another.
func checkRate(r *bench.Result) error {
	switch {
	case !r.OK():
		return fmt.Errorf("the check failed: %s", r.Verdict())
	case r.Interrupted:
		return errors.New("the run was interrupted")
	case r.Errors+r.Unknown > 0:
		return fmt.Errorf("%d operations failed", r.Errors+r.Unknown)
	case r.Ops == 0:
		return errors.New("no operation was measured")
	}
	return nil
}
