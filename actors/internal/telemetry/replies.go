package telemetry

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// TimedRun is a timed run of a handler, whose call has not been answered yet.
type TimedRun struct {
	Series *Series
	// Weight is the number of runs that this run represents.
	Weight float64
}

// Batch holds the timed runs and spans that end when the commands of a batch are answered. A command is named by the position of
// its slice in the batch. The methods may be called concurrently once the batch has begun.
type Batch struct {
	origin  time.Time
	arrived time.Duration // since origin
	pending atomic.Bool   // the field list is not empty

	mu   sync.Mutex
	list []awaited
}

// awaited is a timed run, or the span of a command that waits for its commit.
type awaited struct {
	run     TimedRun
	endSpan func() // nil for a timed run
	slice   uint32
}

// Begin notes that the batch arrives now. origin is any time with a reading of the monotonic clock, which is
// cheaper to read than the time of day.
func (b *Batch) Begin(origin time.Time) { b.origin, b.arrived = origin, time.Since(origin) }

// AddRun records the reply time of a run once its slice is answered.
func (b *Batch) AddRun(slice uint32, run TimedRun) { b.add(awaited{run: run, slice: slice}) }

// AddSpan calls end once a slice is answered.
func (b *Batch) AddSpan(slice uint32, end func()) { b.add(awaited{endSpan: end, slice: slice}) }

func (b *Batch) add(a awaited) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.list = append(b.list, a)
	b.pending.Store(true)
}

// Replied notes that the slices whose positions are in the given range have been answered.
func (b *Batch) Replied(from, to uint32) {
	if !b.pending.Load() {
		return
	}
	took := time.Since(b.origin) - b.arrived
	b.mu.Lock()
	defer b.mu.Unlock()
	b.list = slices.DeleteFunc(b.list, func(a awaited) bool {
		answered := from <= a.slice && a.slice < to
		if answered && a.endSpan != nil {
			a.endSpan()
		} else if answered {
			a.run.Series.Replied(took, a.run.Weight)
		}
		return answered
	})
	b.pending.Store(len(b.list) > 0)
}
