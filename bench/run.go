package bench

import (
	"context"
	"runtime"
	"time"

	"github.com/quern-io/quern/internal/sys/machine"
)

// Run generates load on cfg.Target and checks the results. It returns an error only if the load
// could not start: an error that wraps [ErrConfig] or [ErrKeysUsed], or the target's error if the
// keys could not be read or the first try of one of Config.Calls failed. Later problems are reported in the result; see [Result.OK].
//
// Canceling ctx ends the load early. The operations in flight and the check still run to
// completion.
func Run(ctx context.Context, cfg Config) (*Result, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	g := newGenerator(&cfg)
	if err := g.prepare(ctx); err != nil {
		return nil, err
	}
	g.addWorkers()
	noteBackground := cfg.watchBackground(ctx)
	if cfg.Warmup > 0 {
		g.load(ctx, "warm-up", cfg.Warmup)
	}
	before, started, cpu := cfg.targetUsage(ctx), time.Now(), machine.CPUTime()
	g.load(ctx, "load", cfg.Duration)
	cpu, memory := machine.CPUTime()-cpu, machine.ResidentBytes()
	ctx = context.WithoutCancel(ctx)
	after := cfg.targetUsage(ctx)
	r := g.result(started)
	r.CPUSeconds, r.RSSBytes = cpu.Seconds(), int64(memory)
	r.target(before, after)
	r.noteProcessors(runtime.GOMAXPROCS(0))
	if cfg.mix != nil {
		noteBackground(r)
		g.noteEmptyGrains(ctx, r)
		return r, nil
	}

	t, unread, err := g.verify(ctx)
	r.Acked, r.Applied = t.acked, t.applied
	r.Lost, r.Doubled = t.lost, t.doubled
	r.Unread = unread
	r.Violations, r.Examples = g.broken.count, append(r.Examples, g.broken.examples...)
	if err != nil {
		r.note("%d keys could not be read back, so no keys were removed: %v", unread, err)
	} else if err := g.remove(ctx); err != nil {
		r.note("some keys that start with %q were not removed: %v", cfg.Prefix, err)
	}
	if cfg.workload.oneKey && !g.checkedAll {
		r.note("there were too many replies to check all of them for duplicates")
	}
	return r, nil
}

// loadProgress returns a function that reports the progress of the load. The rate comes from the
// second most recent complete interval, because workers may still be recording operations in the
// most recent interval.
func (g *generator) loadProgress(phase string, started time.Time) func() Progress {
	return func() Progress {
		elapsed := time.Since(started)
		return Progress{
			Phase:     phase,
			Done:      min(1, elapsed.Seconds()/g.duration.Seconds()),
			OpsPerSec: g.series.rate(int(elapsed/g.series.interval) - 2),
		}
	}
}
