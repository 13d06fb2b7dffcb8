package telemetry

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	samplesPerSecond = 1000
	// maxCountedSteps is the maximum number of a transaction's steps whose keys are counted.
	maxCountedSteps = 64
	// rateDecay is the decay of the rates of calls. They show 92 % of a change after 5 s.
	rateDecay = 2 * time.Second
)

// Recorder holds a runtime's measurements of its load. Call Init first. The other methods may be
// called concurrently. An argument named now is a reading of one monotonic clock.
type Recorder struct {
	// Sampler selects the calls. Callers use only its methods Selects and Weight; mu serializes the others.
	Sampler Sampler
	// failed counts, by reason, the calls that failed through no fault of their callers.
	failed  [64]atomic.Uint64
	samples atomic.Uint64

	mu           sync.Mutex // protects the fields below
	ticked       time.Duration
	hot          TopKeys // ranked by operations
	kinds        TopKeys // like hot, with one empty key for each kind
	written      TopKeys // ranked by writes
	waits        TopKeys // ranked by the time that calls waited for a wake-up
	held         TopKeys // ranked by the time for which transactions held them
	now          period
	recentPoints recentPoints
}

// Init makes the rates of calls follow a new load within seconds. Waits and holds keep the usual decay, because
// their averages must outlast single events.
func (a *Recorder) Init() {
	a.hot.decay = rateDecay
	a.kinds.decay = rateDecay
	a.written.decay = rateDecay
}

// period holds the measurements for the current point of the history.
type period struct {
	operations    float64
	took, commits Histogram
}

// Call is the sample of a call that has completed.
type Call struct {
	// Represents is the number of calls for which the sample stands.
	Represents float64
	Took       time.Duration
	Kind, Key  string
	// Steps holds the steps of a transaction, whose keys count instead of the call's.
	Steps []kind.Step
	Wrote bool
	// Parked is set if the call has waited for a wake-up. Its time then counts as a wait, not as latency.
	Parked bool
}

// Samples returns the number of samples so far, from which background work can tell whether calls are served.
func (a *Recorder) Samples() uint64 { return a.samples.Load() }

// AddCall records the sample of a call.
func (a *Recorder) AddCall(now time.Duration, c *Call) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.note(c.Represents, max(1, len(c.Steps)), c.Took, !c.Parked)
	if c.Parked {
		a.waits.Add(c.Kind, c.Key, c.Represents*c.Took.Seconds(), now)
	}
	if len(c.Steps) == 0 {
		a.count(now, c.Kind, c.Key, c.Represents, c.Wrote)
	}
	for i := range min(len(c.Steps), maxCountedSteps) {
		step := &c.Steps[i]
		a.count(now, step.Kind, step.Key, c.Represents, c.Wrote && step.Reply != nil)
	}
}

// AddBatch records the sample of a batch, but counts no key.
func (a *Recorder) AddBatch(represents float64, commands int, took time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.note(represents, commands, took, true)
}

// AddKey adds operations to the counts of a key.
func (a *Recorder) AddKey(now time.Duration, kind, key string, operations float64, write bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.count(now, kind, key, operations, write)
}

// note counts a sample with the given number of operations. The duration counts only if the sample is timed.
// a.mu must be locked.
func (a *Recorder) note(represents float64, operations int, took time.Duration, timed bool) {
	a.samples.Add(1)
	a.Sampler.Took(represents)
	a.now.operations += represents * float64(operations)
	if timed {
		a.now.took.Add(took, represents*float64(operations))
	}
}

// count is like AddKey, but a.mu must be locked.
func (a *Recorder) count(now time.Duration, kind, key string, operations float64, write bool) {
	a.hot.Add(kind, key, operations, now)
	a.kinds.Add(kind, "", operations, now)
	if write {
		a.written.Add(kind, key, operations, now)
	}
}

// Fail counts a call whose caller has got an error, unless that is the caller's fault. waits is set for a method
// that may block, for which it is normal to reach its deadline, or to be sent to its shard's next owner.
func (a *Recorder) Fail(reason failure.Reason, waits bool) {
	counts := reason.Retryable()
	switch reason {
	case failure.Internal, failure.HandlerFailed, failure.OutcomeUnknown:
		counts = true
	case failure.DeadlineExceeded, failure.NotOwner, failure.Stopping:
		counts = !waits
	default:
	}
	if counts {
		a.failed[reason].Add(1)
	}
}

// AddCommit records the duration of a commit.
func (a *Recorder) AddCommit(took time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.now.commits.Add(took, 1)
}

// Adapt adapts the sampling rate to the number of calls since it was last called.
func (a *Recorder) Adapt(now time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.Sampler.Adapt(now-a.ticked, samplesPerSecond)
	a.ticked = now
}

// Report adds the rates, the busiest keys, the latencies and the history to a report. out.Waits must list the
// keys at which calls are waiting now. The points are shared and must not be modified.
func (a *Recorder) Report(now time.Duration, out *quernv1.NodeActivity) {
	a.mu.Lock()
	defer a.mu.Unlock()
	out.Operations = a.hot.Rate(now)
	out.KindOperations = a.kinds.kindRates(now)
	for _, k := range a.hot.Top(now) {
		out.Hot = append(out.Hot, &quernv1.KeyActivity{Kind: k.Kind, Key: k.Key, Operations: k.Rate})
	}
	for _, k := range a.written.Top(now) {
		out.Written = append(out.Written, &quernv1.KeyActivity{Kind: k.Kind, Key: k.Key, Operations: k.Rate})
	}
	for _, k := range a.waits.Top(now) {
		at := slices.IndexFunc(out.GetWaits(), func(w *quernv1.KeyWaits) bool {
			return w.GetKind() == k.Kind && w.GetKey() == k.Key
		})
		if at < 0 {
			out.Waits = append(out.Waits, &quernv1.KeyWaits{Kind: k.Kind, Key: k.Key, Average: k.Rate})
		} else {
			out.Waits[at].Average = k.Rate
		}
	}
	out.Waits = LongestWaits(out.GetWaits())
	out.Points = slices.Clone(a.recentPoints.points)
	lately := a.now.took
	if n := len(a.recentPoints.points); n > 0 {
		lately.Merge(a.recentPoints.points[n-1].GetTook())
	}
	out.Median = Quantile(lately.Counts(), 0.5)
	out.Slowest = Quantile(lately.Counts(), 0.99)
}

// LongestWaits sorts waits, longest first, and returns at most the first telemetry.MaxTop waits.
func LongestWaits(waits []*quernv1.KeyWaits) []*quernv1.KeyWaits {
	slices.SortFunc(waits, func(a, b *quernv1.KeyWaits) int {
		return cmp.Or(
			cmp.Compare(b.GetLongest(), a.GetLongest()),
			cmp.Compare(b.GetAverage(), a.GetAverage()),
			cmp.Compare(a.GetKey(), b.GetKey()),
		)
	})
	return waits[:min(len(waits), MaxTop)]
}

// A node keeps the last hour of its activity in memory as a series of points, so that the console
// can show that activity on request.

const (
	// pointEvery is the interval that one point covers.
	pointEvery = 10 * time.Second
	keptPoints = 360
)

// Totals holds counters that are summed over all shards since the node started.
type Totals struct{ Defects, Kept, Evicted uint64 }

// recentPoints holds the most recent points, oldest first. Points are immutable.
type recentPoints struct {
	points []*quernv1.ActivityPoint
	last   Totals // the totals at the end of the last point
	failed [64]uint64
	began  int64 // start of the current point, in Unix milliseconds
}

// EndPoint completes the current point if its interval has ended. Only one goroutine may call it.
func (a *Recorder) EndPoint(at time.Time, totals func() Totals) {
	every := pointEvery.Milliseconds()
	began := at.UnixMilli() / every * every
	h := &a.recentPoints
	if began == h.began { // needs no lock, because only this goroutine writes h.began
		return
	}
	sum := totals()
	a.mu.Lock()
	defer a.mu.Unlock()
	if h.began == 0 { // the seconds before the first boundary count toward the first point
		h.began = began
		return
	}
	point := &quernv1.ActivityPoint{
		AtMs: began, Operations: uint64(math.Round(a.now.operations)),
		Took: a.now.took.Counts(), Commits: a.now.commits.Counts(),
		Defects: sum.Defects - h.last.Defects, Kept: sum.Kept - h.last.Kept, Evicted: sum.Evicted - h.last.Evicted,
		Failed: make(map[string]uint64),
	}
	for i := range a.failed {
		n := a.failed[i].Load()
		if n > h.failed[i] {
			point.Failed[failure.Reason(i).String()] = n - h.failed[i]
		}
		h.failed[i] = n
	}
	a.now = period{}
	h.last = sum
	h.began = began
	if len(h.points) == keptPoints {
		h.points = slices.Delete(h.points, 0, 1)
	}
	h.points = append(h.points, point)
}
