package actors

import (
	"math"
	"math/bits"
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The last hour of a node is there when somebody asks for it.

const (
	// pointEvery is the time that a point covers.
	pointEvery = 10 * time.Second
	keptPoints = 360
)

// times counts what took less than 1 microsecond, 2, 4 and so on.
type times [28]float64

func (t *times) add(took time.Duration, n float64) {
	t[min(bits.Len64(uint64(max(0, took)/time.Microsecond)), len(t)-1)] += n
}

func (t *times) merge(counts []uint64) {
	for i, n := range counts {
		t[i] += float64(n)
	}
}

// counts leaves out what is empty at the end.
func (t *times) counts() []uint64 {
	var counts []uint64
	for i, n := range t {
		if n >= 0.5 {
			counts = append(counts, make([]uint64, i+1-len(counts))...)
			counts[i] = uint64(math.Round(n))
		}
	}
	return counts
}

// Quantile returns within how many seconds a part of what is counted was done. counts are as
// in quernv1.ActivityPoint; 0 is for none.
func Quantile(counts []uint64, part float64) float64 {
	total := uint64(0)
	for _, n := range counts {
		total += n
	}
	left := part * float64(total)
	for i, n := range counts {
		if left -= float64(n); n > 0 && left <= 0 {
			return math.Exp2(float64(i)+left/float64(n)) * 1e-6
		}
	}
	return 0
}

// totals are sums over the shards since the start.
type totals struct{ overloaded, defects, kept, evicted uint64 }

func (r *Runtime) totals() (sum totals) {
	for _, s := range r.shards {
		c := &s.counts
		sum.overloaded += c.overloaded.Load()
		sum.defects += c.panics.Load() + c.restarts.Load()
		sum.kept += c.kept.Load()
		sum.evicted += c.evicted.Load()
	}
	return sum
}

// history has the last points, the oldest first. A point does not change.
type history struct {
	points []*quernv1.ActivityPoint
	last   totals // at the end of the last point
	failed [64]uint64
	began  int64 // the beginning of the next point, in Unix milliseconds
}

// note ends the point under way if it is over.
func (r *Runtime) note(at time.Time) {
	a, every := &r.activity, pointEvery.Milliseconds()
	began := at.UnixMilli() / every * every
	h := &a.history
	if began == h.began { // nobody else writes it
		return
	}
	sum := r.totals()
	a.mu.Lock()
	defer a.mu.Unlock()
	if h.began == 0 { // the first seconds are a part of the first point
		h.began = began
		return
	}
	point := &quernv1.ActivityPoint{
		AtMs: began, Operations: uint64(math.Round(a.now.operations)), Took: a.now.took.counts(), Commits: a.now.commits.counts(),
		Defects: sum.defects - h.last.defects, Kept: sum.kept - h.last.kept, Evicted: sum.evicted - h.last.evicted,
		Failed: make(map[string]uint64),
	}
	failed := func(reason failure.Reason, n uint64) {
		if n > 0 {
			point.Failed[reason.String()] += n
		}
	}
	failed(failure.Overloaded, sum.overloaded-h.last.overloaded)
	for i := range a.failed {
		n := a.failed[i].Load()
		failed(failure.Reason(i), n-h.failed[i])
		h.failed[i] = n
	}
	a.now, h.last, h.began = period{}, sum, began
	if len(h.points) == keptPoints {
		h.points = slices.Delete(h.points, 0, 1)
	}
	h.points = append(h.points, point)
}
