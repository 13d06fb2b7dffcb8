// Package throttle spaces out the writes of a store whose background work is behind.
package throttle

import (
	"math"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// A Pace is the least time that PaceBytes of writes must take. Zero means no limit.
type Pace time.Duration

// PaceBytes is the amount that a Pace refers to.
const PaceBytes = 1 << 20

const (
	// maxDelay limits the delay of one write, because the renewals of locks share a commit with other calls.
	maxDelay = 2 * time.Second
	// A delay below minDelay is too short for a timer, and is passed on to the next write.
	minDelay = time.Millisecond
	// recheckEvery is the interval at which a waiting write reads the pace again.
	recheckEvery = 20 * time.Millisecond
	// memory is the time constant of the moving average in Share.
	memory = 20 * time.Second
)

// A Throttle delays each write until the time for its size has passed since the previous write. It therefore does not
// delay writes that are slower than the pace anyway, nor a small write because of a large one. The methods may be
// called concurrently.
type Throttle struct {
	// Pace returns the current pace. It must not block.
	Pace func() Pace

	mu       sync.Mutex
	previous time.Time // when the previous write was due
	share    float64   // the result of Share at the time sharedAt
	sharedAt time.Time
}

// Admit is like Wait, for a commit.
func (t *Throttle) Admit(batches []storage.Batch, stop <-chan struct{}) {
	if t.Pace() == 0 {
		return
	}
	size := 0
	for i := range batches {
		size += payload.BatchBound(&batches[i])
	}
	t.Wait(size, stop)
}

// Wait returns when a write of the given size is due, or when stop is closed.
func (t *Throttle) Wait(size int, stop <-chan struct{}) {
	var waited time.Duration
	for pace := t.Pace(); pace > 0; pace = t.Pace() {
		cost := time.Duration(min(float64(pace)*float64(size)/PaceBytes, float64(maxDelay)))
		delay := t.next(cost, maxDelay-waited)
		if delay == 0 || !wake.After(delay, stop) {
			return
		}
		waited += delay
	}
}

// next returns the time after which a write must ask again, or 0 if it may proceed.
func (t *Throttle) next(cost, patience time.Duration) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	delay := min(t.previous.Add(cost).Sub(now), patience, recheckEvery)
	if delay < minDelay {
		t.previous = now.Add(max(delay, 0))
		return 0
	}
	t.share = t.shareAt(now) + delay.Seconds()/memory.Seconds()
	t.sharedAt = now
	return delay
}

// Share returns the part of the recent time for which writes were delayed, from 0 to 1 in steps of 0.001.
func (t *Throttle) Share() float64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return min(math.Round(1000*t.shareAt(time.Now()))/1000, 1)
}

func (t *Throttle) shareAt(now time.Time) float64 {
	return t.share * math.Exp(-now.Sub(t.sharedAt).Seconds()/memory.Seconds())
}
