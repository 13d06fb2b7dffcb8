package bench

import (
	"context"
	"errors"
	"math/rand/v2"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// After a refusal, a worker in a closed loop waits so as not to flood an overloaded target. The
// wait is the delay that the target asked for, clamped to these bounds.
const (
	minPause = time.Millisecond
	maxPause = time.Second
)

// generator holds the workers of a run and their shared state.
type generator struct {
	cfg      *Config
	keys     keyNames
	ledger   *ledger
	entries  *entryLedger // nil unless the keys are map entries
	payloads payloads
	locks    *lockLedger // nil unless the keys are locks
	broken   *violations
	workers  []*worker
	picker   *picker
	fresh    atomic.Int64  // the next unused key
	stopped  atomic.Bool   // the caller ended the load early
	stop     chan struct{} // closed when stopped is set

	// The following fields describe one load. The warm-up is a separate load.
	duration time.Duration
	series   *series
	// There is one recorder per processor. Worker i uses recorder i % len(recorders).
	recorders []*recorder
	schedule  *schedule // nil in a closed loop
	started   time.Time
	elapsed   time.Duration // how long the load took, set at its end

	// The check sets own[k] if the run created key k and no other client has written it. The element
	// is the value of a counter or a grain, or the version of a map entry.
	own []int64
	// checkedAll is true if all replies in the counter-hot workload were checked for duplicates.
	checkedAll bool
}

func newGenerator(cfg *Config) *generator {
	g := &generator{
		cfg:    cfg,
		ledger: newLedger(cfg.Keys, cfg.workload.fresh),
		broken: new(violations),
		stop:   make(chan struct{}),
		keys:   keyNames{prefix: cfg.Prefix},
	}
	if !cfg.workload.fresh {
		g.keys = newKeyNames(cfg.Prefix, cfg.Keys)
		g.picker = newPicker(cfg.Keys, cfg.Dist)
	}
	if cfg.workload.entries != noEntries {
		g.entries, g.payloads = newEntryLedger(cfg.Keys), newPayloads(cfg.Run, cfg.Payload)
	}
	if cfg.workload.locks {
		g.locks = newLockLedger(cfg.Keys)
	}
	return g
}

// addWorkers creates the workers.
func (g *generator) addWorkers() {
	cfg, first := g.cfg, int64(0)
	if g.ledger.before != nil {
		first = g.ledger.before[0]
	}
	for i := range cfg.Concurrency {
		w := &worker{
			id:      i,
			target:  cfg.Clients[i%len(cfg.Clients)],
			keys:    g.keys,
			ledger:  g.ledger,
			broken:  g.broken,
			random:  rand.NewPCG(cfg.Seed, uint64(i)),
			locks:   g.locks,
			replies: &replies{limit: maxReplyBytes / cfg.Concurrency, last: first},
		}
		if cfg.workload.columns {
			w.different = newKeySet(cfg.Pipeline)
		}
		if cfg.workload.entries != noEntries {
			w.entries = g.newEntries(i)
		}
		if cfg.mix != nil {
			w.draw = g.newDraw(w)
		}
		if cfg.workload.locks {
			w.ownerPrefix = g.ownerPrefix() + strconv.Itoa(i) + ":"
		} else {
			w.flights, w.ops = make([]*flight, cfg.Pipeline), make([]*handles.Operation, cfg.Pipeline)
			for i := range w.flights {
				w.replace(i, cfg.workload.flight(w))
			}
		}
		g.workers = append(g.workers, w)
	}
}

// plan prepares a load of the given duration, and discards the measurements of any earlier load.
func (g *generator) plan(d time.Duration) {
	g.duration = d
	g.series = newSeries(d)
	g.recorders = nil
	for range min(len(g.workers), runtime.GOMAXPROCS(0)) {
		g.recorders = append(g.recorders, newRecorder(g.series, len(g.cfg.Calls)))
	}
	for i, w := range g.workers {
		w.recorder = g.recorders[i%len(g.recorders)]
		w.busy, w.delay = 0, 0
	}
	if g.cfg.Rate > 0 {
		g.schedule = newSchedule(g.cfg.Rate/float64(g.cfg.Pipeline), d, g.cfg.pace, g.stop)
	}
}

// load runs a load of the given duration, and reports its progress as the given phase.
func (g *generator) load(ctx context.Context, phase string, d time.Duration) {
	g.plan(d)
	defer g.report(g.loadProgress(phase, time.Now()))()
	g.run(ctx)
}

// run sends the load and returns when the last operation has finished. Canceling ctx ends the load
// early.
func (g *generator) run(ctx context.Context) {
	ops, cancel := context.WithTimeout(context.WithoutCancel(ctx), g.duration+g.cfg.Grace)
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		if !g.stopped.Swap(true) {
			close(g.stop)
		}
		grace := time.AfterFunc(g.cfg.Grace, cancel)
		context.AfterFunc(ops, func() { grace.Stop() })
	})()
	var all sync.WaitGroup
	g.started = time.Now()
	for _, w := range g.workers {
		all.Go(func() {
			if g.schedule != nil {
				g.open(ops, w)
			} else {
				g.closed(ops, w)
			}
		})
	}
	all.Wait()
	for _, w := range g.workers {
		w.flush()
	}
	for _, r := range g.recorders {
		r.roll(g.now())
	}
	g.elapsed = time.Since(g.started)
	if g.schedule != nil && !g.stopped.Load() && !g.exhausted() {
		g.elapsed = max(g.elapsed, g.duration)
	}
}

func (g *generator) now() int64 { return int64(time.Since(g.started)) }

// round returns the function that a worker calls repeatedly. That function sends a round of
// operations, waits for the replies, and checks the replies. That function returns the number of
// successful operations, and stores the errors of the failed operations in w.failures. ok is false
// if there was nothing left to send.
func (g *generator) round() func(context.Context, *worker) (done int64, ok bool) {
	if g.cfg.workload.locks {
		return g.cycle
	}
	return g.send
}

// The method closed runs a closed loop. It sends each round as soon as the previous round is
// complete, so that one clock reading ends a round and starts the next round. The method always
// sends at least one round.
func (g *generator) closed(ctx context.Context, w *worker) {
	send, start, end := g.round(), g.now(), int64(g.duration)
	for {
		done, ok := send(ctx, w)
		if !ok {
			return
		}
		now := g.now()
		wait := w.record(now, now-start, done, w.failures, w.outcomes)
		if start = now; wait > 0 {
			g.cfg.pace(min(wait, time.Duration(max(0, end-now))), g.stop)
			start = g.now()
		}
		if start >= end || g.stopped.Load() {
			return
		}
	}
}

// open runs an open loop. It sends each round at its scheduled time, or as soon afterwards as the
// worker is free.
func (g *generator) open(ctx context.Context, w *worker) {
	send := g.round()
	for {
		due, ok := g.schedule.take(g.now)
		if !ok {
			return
		}
		sent := g.now()
		done, ok := send(ctx, w)
		if !ok {
			return
		}
		now := g.now()
		w.busy += float64(now - sent)
		w.delay += float64(sent - due)
		w.record(now, now-due, done, w.failures, w.outcomes)
	}
}

// pick chooses the key for the next operation. It returns false if all keys are used up.
func (g *generator) pick(w *worker) (int, bool) {
	switch {
	case w.different != nil:
		return w.different.draw(g.picker, w.random), true
	case g.picker != nil:
		return g.picker.pick(w.random), true
	}
	k := g.fresh.Add(1) - 1
	return int(k), k < int64(g.cfg.Keys)
}

// exhausted reports whether a workload that uses each key once has used all keys.
func (g *generator) exhausted() bool {
	return g.cfg.workload.fresh && g.fresh.Load() >= int64(g.cfg.Keys)
}

// The method used returns the number of keys that the load may have touched.
func (g *generator) used() int {
	if g.cfg.workload.fresh {
		return int(min(g.fresh.Load(), int64(g.cfg.Keys)))
	}
	return g.cfg.Keys
}

func retryAfter(err error) time.Duration {
	if f, ok := errors.AsType[*failure.Error](err); ok {
		return min(max(f.RetryAfter, minPause), maxPause)
	}
	return minPause
}
