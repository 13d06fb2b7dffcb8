package actors

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/stats"
	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A node measures its load by sampling. Each call draws a pseudorandom number, and a few calls are
// selected by that number. Only the selected calls are measured, and they represent all other
// calls. Sampling therefore costs each call one addition and one comparison, and costs the node
// about samplesPerSecond samples per second, regardless of the node's load.

const (
	samplesPerSecond = 1000
	// If burstSamples samples are taken within one tick, the sampling rate is lowered immediately
	// instead of at the next tick.
	burstSamples = 200
	// rarest is the lowest probability with which a call is sampled.
	rarest = 1e-6
	// maxCountedSteps is the maximum number of a transaction's steps whose keys are counted.
	maxCountedSteps = 64
	// golden is 2^64 divided by the golden ratio. Its multiples are spread evenly (Knuth, The Art
	// of Computer Programming, 6.4), so the samples do not depend on any pattern in the calls.
	golden = 0x9e3779b97f4a7c15
)

// activity holds a runtime's measurements of its load.
type activity struct {
	// passed is the sampling threshold. A call is sampled if the call's pseudorandom number is at
	// least this high.
	passed atomic.Uint64
	_      [56]byte // padding, so that the field passed, which every call reads, has its own cache line
	// failed counts, by reason, the calls that failed through no fault of their callers. Calls
	// that a shard rejects as OVERLOADED are counted in shardCounts instead.
	failed [64]atomic.Uint64
	kinds  []kindInfo

	mu sync.Mutex // guards the fields below
	// The field "taken" is the number of samples in the current tick. The field "represented" is
	// the number of calls that those samples stand for.
	taken       int
	represented float64
	ticked      time.Duration

	hot     stats.TopKeys // ranked by operations
	written stats.TopKeys // ranked by writes
	waits   stats.TopKeys // ranked by the time that calls waited for a wake-up
	now     period
	history history
}

// keyID identifies a grain.
type keyID struct{ kind, key string }

// period holds the measurements for the current point of the history.
type period struct {
	operations    float64
	took, commits stats.Histogram
}

// sample is the measurement of one call. A sample is reused together with the pooled call that
// contains it.
type sample struct {
	random     uint64        // the number that was drawn last
	began      time.Duration // start time, since clockOrigin; 0 if the call is not sampled
	represents float64       // the number of calls that this sample represents
}

// draw draws the call's pseudorandom number, and starts measuring the call if that number selects
// the call as a sample.
func (s *sample) draw(a *activity) {
	s.random += golden
	if passed := a.passed.Load(); s.random >= passed {
		s.begin(passed)
	}
}

func (s *sample) begin(passed uint64) {
	s.began, s.represents = time.Since(clockOrigin), 1/(1-float64(passed)/math.Exp2(64))
}

// setChance sets the probability with which a call is sampled.
func (a *activity) setChance(chance float64) {
	passed := uint64(0)
	if chance < 1 {
		passed = uint64((1 - max(chance, rarest)) * math.Exp2(64))
	}
	a.passed.Store(passed)
}

// measured records the sample of a call that has completed.
func (a *activity) measured(c *call) {
	now, represents := time.Since(clockOrigin), c.represents
	took := now - c.began
	c.began = 0
	if c.task != taskOperation {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.taken++; a.taken%burstSamples == 0 {
		a.setChance(1 / represents / 4)
	}
	operations := max(1, len(c.steps))
	if c.commands != nil {
		operations = len(c.commands.Requests) - len(c.commands.Left)
	}
	a.represented += represents
	a.now.operations += represents * float64(operations)
	if c.parkingSlot.call == nil {
		a.now.took.Add(took, represents*float64(operations))
	}
	if c.commands != nil {
		return // activity.ran has already counted a key for the batch
	}
	kind := a.kinds[c.kindIndex].kind.Name()
	if c.parkingSlot.call != nil {
		a.waits.Add(kind, c.key, represents*took.Seconds(), now)
	}
	if len(c.steps) == 0 {
		a.count(keyID{kind, c.key}, c.wrote, represents, now)
	}
	for i := range c.steps[:min(len(c.steps), maxCountedSteps)] {
		a.count(keyID{c.steps[i].Kind, c.steps[i].Key}, c.wrote && c.steps[i].Reply != nil, represents, now)
	}
}

// ran attributes all operations of a sampled batch to the key of the grain g, which stands for all
// keys in the batch.
func (a *activity) ran(g *grain, c *call, write bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.count(keyID{g.kind.kind.Name(), g.key}, write, c.represents*float64(len(c.commands.Requests)), time.Since(clockOrigin))
}

// count adds operations to the counts of a key. a.mu must be held.
func (a *activity) count(id keyID, write bool, operations float64, now time.Duration) {
	a.hot.Add(id.kind, id.key, operations, now)
	if write {
		a.written.Add(id.kind, id.key, operations, now)
	}
}

// fail counts a failed operation, unless the failure was the caller's fault.
func (a *activity) fail(err error) {
	e, ok := err.(*failure.Error) //nolint:errorlint // handlers return it bare
	if !ok {
		return
	}
	switch e.Reason {
	case failure.Internal, failure.HandlerFailed, failure.OutcomeUnknown, failure.StoreUnavailable:
		a.failed[e.Reason].Add(1)
	case failure.Overloaded:
		if e.Unwrap() != nil { // the store refused the write
			a.failed[e.Reason].Add(1)
		}
	default:
	}
}

// commit records the duration of a commit.
func (a *activity) commit(took time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.now.commits.Add(took, 1)
}

// tick adapts the sampling rate to the number of calls since the last tick.
func (a *activity) tick(now time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if passed := (now - a.ticked).Seconds(); passed > 0 {
		a.setChance(samplesPerSecond * passed / max(a.represented, 1))
	}
	a.ticked, a.taken, a.represented = now, 0, 0
}

// Activity returns the node's current activity. It leaves the node name and the findings in the
// result unset. If a shard does not respond before ctx ends, the calls that wait in that shard are
// omitted from the result. The returned points are shared and must not be modified.
func (r *Runtime) Activity(ctx context.Context) *quernv1.NodeActivity {
	out := &quernv1.NodeActivity{Waiting: uint64(max(0, r.parked.Load()))}
	for _, s := range r.shards {
		out.Grains += uint64(max(0, s.counts.resident.Load()))
		out.Messages += uint64(max(0, s.counts.outgoing.Load()))
	}
	r.reportFailures(ctx, out)
	waits := r.waitsNow(ctx)
	a := &r.activity
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Since(clockOrigin)
	out.Operations = a.hot.Rate(now)
	for _, k := range a.hot.Top(now) {
		out.Hot = append(out.Hot, &quernv1.KeyActivity{Kind: k.Kind, Key: k.Key, Operations: k.Rate})
	}
	for _, k := range a.written.Top(now) {
		out.Written = append(out.Written, &quernv1.KeyActivity{Kind: k.Kind, Key: k.Key, Operations: k.Rate})
	}
	for _, k := range a.waits.Top(now) {
		one := waits[keyID{k.Kind, k.Key}]
		if one == nil {
			one = &quernv1.KeyWaits{Kind: k.Kind, Key: k.Key}
			waits[keyID{k.Kind, k.Key}] = one
		}
		one.Average = k.Rate
	}
	out.Waits = longestWaits(slices.Collect(maps.Values(waits)))
	out.Points = slices.Clone(a.history.points)
	lately := a.now.took
	if n := len(a.history.points); n > 0 {
		lately.Merge(a.history.points[n-1].GetTook())
	}
	out.Median, out.Slowest = Quantile(lately.Counts(), 0.5), Quantile(lately.Counts(), 0.99)
	return out
}
