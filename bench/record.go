package bench

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/quern-io/quern/failure"
)

// Histograms record nanoseconds, and clamp latencies to ten minutes. The histograms for the whole
// run and for each recorder have three significant digits. The histogram for each interval has two
// significant digits.
const (
	maxLatency     = int64(10 * time.Minute)
	runDigits      = 3
	intervalDigits = 2
)

func newHistogram(digits int) *hdrhistogram.Histogram {
	return hdrhistogram.New(1, maxLatency, digits)
}

// maxPoints limits the length of the series. Longer runs use longer intervals.
const maxPoints = 600

// Point is one interval of the load. Operations belong to the interval in
// which they ended.
type Point struct {
	// Start is the start of the interval, relative to the start of the load.
	Start time.Duration
	// Ops counts the operations that succeeded, Errors counts the operations that were refused,
	// and Unknown counts the operations with an unknown outcome.
	Ops, Errors, Unknown int64
	// P50, P99 and Max are latencies in nanoseconds.
	P50, P99, Max int64
}

// A series merges the intervals of all recorders. mu guards points and latency.
type series struct {
	interval time.Duration
	mu       sync.Mutex
	points   []*window
	latency  *hdrhistogram.Histogram // covers all intervals
}

// window holds the counts for one interval. A recorder's window covers only that recorder, and a
// window in the series covers all recorders.
type window struct {
	ops, errors, unknown, max int64
	latency                   *hdrhistogram.Histogram
}

func newWindow(digits int) *window { return &window{latency: newHistogram(digits)} }

// time records the latency of n operations.
func (w *window) time(latency, n int64) {
	if n > 0 {
		latency = min(max(latency, 0), maxLatency)
		w.max = max(w.max, latency)
		_ = w.latency.RecordValues(latency, n) // latency is within the histogram's bounds
	}
}

func (w *window) merge(other *window) {
	w.ops += other.ops
	w.errors += other.errors
	w.unknown += other.unknown
	w.max = max(w.max, other.max)
	w.latency.Merge(other.latency) // all histograms have the same bounds, so a merge drops nothing
}

func (w *window) latencies() Latency {
	at := func(q float64) float64 { return float64(min(w.latency.ValueAtQuantile(q), w.max)) / 1e3 }
	return Latency{P50: at(50), P90: at(90), P99: at(99), P999: at(99.9), Max: float64(w.max) / 1e3}
}

func newSeries(d time.Duration) *series {
	interval := time.Second
	if d > maxPoints*interval {
		interval = (d / maxPoints).Round(time.Second) + time.Second
	}
	return &series{interval: interval, latency: newHistogram(runDigits)}
}

// add merges w into interval i.
func (s *series) add(i int64, w *window) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for int64(len(s.points)) <= i {
		s.points = append(s.points, newWindow(intervalDigits))
	}
	s.points[i].merge(w)
	s.latency.Merge(w.latency)
}

// rate returns the operations per second in interval i, or 0 if there is no data for that interval
// yet.
func (s *series) rate(i int) float64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i < 0 || i >= len(s.points) {
		return 0
	}
	return float64(s.points[i].ops) / s.interval.Seconds()
}

func (s *series) summary() []Point {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make([]Point, len(s.points))
	for i, p := range s.points {
		out[i] = Point{
			Start:   time.Duration(i) * s.interval,
			Ops:     p.ops,
			Errors:  p.errors,
			Unknown: p.unknown,
			P50:     min(p.latency.ValueAtQuantile(50), p.max),
			P99:     min(p.latency.ValueAtQuantile(99), p.max),
			Max:     p.max,
		}
	}
	return out
}

// recorder records the latencies and outcomes of operations. Workers share a few recorders, so
// that the recorders stay in the CPU caches. mu guards all fields.
type recorder struct {
	mu      sync.Mutex
	series  *series
	now     *window
	index   int64 // the index of the current interval
	end     int64 // the end of the current interval, in nanoseconds since the start
	reasons map[string]int64
	calls   []callCounts // one for each part of the mix
}

func newRecorder(s *series, calls int) *recorder {
	r := &recorder{
		series:  s,
		now:     newWindow(runDigits),
		end:     int64(s.interval),
		reasons: make(map[string]int64),
	}
	for range calls {
		r.calls = append(r.calls, callCounts{window: newWindow(runDigits)})
	}
	return r
}

// record records a round, given its end time and its latency in nanoseconds. The result is how
// long the worker should back off, or 0 if no operation failed.
func (r *recorder) record(now, latency, done int64, failed []error, calls []callOutcome) (wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now >= r.end {
		r.roll(now)
	}
	timed := done
	r.now.ops += done
	for _, err := range failed {
		r.reasons[reasonOf(err)]++
		wait = max(wait, retryAfter(err))
		if failure.OutcomeOf(err) == failure.NotDone {
			r.now.errors++
			continue
		}
		r.now.unknown++
		timed++
	}
	r.now.time(latency, timed)
	for _, c := range calls {
		r.calls[c.part].record(latency, c.err)
	}
	return wait
}

// roll merges the current interval into the series, and starts the interval that contains the
// given time.
func (r *recorder) roll(now int64) {
	r.series.add(r.index, r.now)
	r.now.latency.Reset()
	*r.now = window{latency: r.now.latency}
	r.index = now / int64(r.series.interval)
	r.end = (r.index + 1) * int64(r.series.interval)
}

// reasonOf returns the name under which an error is counted.
func reasonOf(err error) string {
	var f *failure.Error
	switch {
	case errors.As(err, &f):
		return f.Reason.String()
	case errors.Is(err, context.DeadlineExceeded):
		return failure.DeadlineExceeded.String()
	case errors.Is(err, context.Canceled):
		return failure.Canceled.String()
	default:
		return "OTHER"
	}
}
