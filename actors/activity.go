package actors

import (
	"context"
	"maps"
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
	// maxCountedSteps is the maximum number of a transaction's steps whose keys are counted.
	maxCountedSteps = 64
	// golden is 2^64 divided by the golden ratio. Its multiples are spread evenly (Knuth, The Art
	// of Computer Programming, 6.4), so the samples do not depend on any pattern in the calls.
	golden = 0x9e3779b97f4a7c15
)

// activity holds a runtime's measurements of its load.
type activity struct {
	sampler stats.Sampler // mu serializes its methods
	// failed counts, by reason, the calls that failed through no fault of their callers. Calls
	// that a shard rejects as OVERLOADED are counted in shardCounts instead.
	failed [64]atomic.Uint64
	kinds  []kindInfo
	// samples counts the samples, so that background work can tell whether calls are being served.
	samples atomic.Uint64

	mu     sync.Mutex // protects the fields below
	ticked time.Duration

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
	began      time.Duration // start time, since clockOrigin; 0 if the call is not timed
	represents float64       // the number of calls that this sample represents; 0 if the call is timed only for its method
}

// draw draws the call's pseudorandom number, and starts measuring the call if that number selects
// the call as a sample.
func (s *sample) draw(a *activity) {
	s.random += golden
	if a.sampler.Selects(s.random) {
		s.begin(a)
	}
}

func (s *sample) begin(a *activity) {
	s.began, s.represents = time.Since(clockOrigin), a.sampler.Weight()
}

// measured records the sample of a call that has completed.
func (a *activity) measured(c *call) {
	now, represents := time.Since(clockOrigin), c.represents
	took := now - c.began
	c.began = 0
	c.replied(took)
	if c.work != nil || represents == 0 {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.note(represents, max(1, len(c.steps)), took, c.parking.call == nil)
	kind := a.kinds[c.kindIndex].kind.Name()
	if c.parking.call != nil {
		a.waits.Add(kind, c.key, represents*took.Seconds(), now)
	}
	if len(c.steps) == 0 {
		a.count(keyID{kind, c.key}, c.wrote, represents, now)
	}
	for i := range c.steps[:min(len(c.steps), maxCountedSteps)] {
		a.count(keyID{c.steps[i].Kind, c.steps[i].Key}, c.wrote && c.steps[i].Reply != nil, represents, now)
	}
}

// measuredBatch records the sample of a batch in which the given number of commands have run. The
// method ran has already counted a key for the batch.
func (a *activity) measuredBatch(s *sample, commands int) {
	took := time.Since(clockOrigin) - s.began
	s.began = 0
	a.mu.Lock()
	defer a.mu.Unlock()
	a.note(s.represents, commands, took, true)
}

// note counts a sample with the given number of operations. The duration counts only if the last
// argument is true. a.mu must be held.
func (a *activity) note(represents float64, operations int, took time.Duration, timed bool) {
	a.samples.Add(1)
	a.sampler.Took(represents)
	a.now.operations += represents * float64(operations)
	if timed {
		a.now.took.Add(took, represents*float64(operations))
	}
}

// ran attributes all operations that a sampled batch represents to the key of the grain g, which
// stands for all keys in the batch.
func (a *activity) ran(g *grain, operations float64, write bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.count(keyID{g.kind.kind.Name(), g.key}, write, operations, time.Since(clockOrigin))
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
	e, ok := err.(*failure.Error)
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
	a.sampler.Adapt(now-a.ticked, samplesPerSecond)
	a.ticked = now
}

// Activity returns the node's current activity. It leaves the node name and the findings in the
// result unset. If a shard does not respond before ctx ends, the calls that wait in that shard are
// omitted from the result. The returned points are shared and must not be modified.
func (r *Runtime) Activity(ctx context.Context) *quernv1.NodeActivity {
	out := &quernv1.NodeActivity{Waiting: uint64(max(0, r.parked.len()))}
	for _, s := range r.shards {
		out.Grains += uint64(max(0, s.counts.resident.Load()))
		out.Messages += uint64(max(0, s.counts.outgoing.Load()))
	}
	out.Methods = r.methods.Activity(time.Since(clockOrigin))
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
