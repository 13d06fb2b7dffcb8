package telemetry

import (
	"math"
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A node keeps the last hour of its activity in memory as a series of points, so that the console
// can show that activity on request.

const (
	// pointEvery is the interval that one point covers.
	pointEvery = 10 * time.Second
	keptPoints = 360
)

// Totals holds counters that are summed over all shards since the node started.
type Totals struct{ Overloaded, Defects, Kept, Evicted uint64 }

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
	failed := func(reason failure.Reason, n uint64) {
		if n > 0 {
			point.Failed[reason.String()] += n
		}
	}
	failed(failure.Overloaded, sum.Overloaded-h.last.Overloaded)
	for i := range a.failed {
		n := a.failed[i].Load()
		failed(failure.Reason(i), n-h.failed[i])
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
