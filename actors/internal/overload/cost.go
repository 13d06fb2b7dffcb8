package overload

import (
	"sync"
	"sync/atomic"
	"time"
)

// A kind is costly if its recent runs satisfy all of these conditions. The last two keep a few runs that
// were interrupted from deciding.
const (
	costlyRun  = 100 * time.Microsecond // the least mean time of a run
	costlyTime = 100 * time.Millisecond // the least total time
	costlyRuns = 3                      // the least number of timed runs that took costlyRun
)

const (
	// decay is the share of the recent figures that a tick keeps, so they cover about 20 ticks.
	decay = 0.95
	// A run counts once more toward costlyRuns for each longRun that it took, because calls have piled up behind it.
	longRun = 75 * time.Millisecond
	// typicalRun is the longest time that a sample may claim for the runs that it represents.
	typicalRun = 4 * time.Millisecond
)

// cost estimates the time that the handlers of one kind take.
type cost struct {
	// mean is the mean time of a run while the kind is costly, and 0 otherwise. It changes only under mu.
	mean atomic.Int64

	mu                  sync.Mutex
	runs, seconds, long float64
}

// add records a timed run that represents the given number of runs. It returns 1 if the kind has become
// costly, -1 if it has ceased to be, and 0 otherwise.
func (c *cost) add(took time.Duration, weight float64) (change int32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.runs += weight
	c.seconds += took.Seconds() + (weight-1)*min(took, typicalRun).Seconds()
	if took >= costlyRun {
		c.long += float64(min(1+took/longRun, 2*costlyRuns))
	}
	return c.judge()
}

// tick ages the figures. Like add, it returns 1, -1 or 0.
func (c *cost) tick() (change int32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.runs *= decay
	c.seconds *= decay
	c.long *= decay
	return c.judge()
}

func (c *cost) judge() (change int32) {
	var mean time.Duration
	if c.long >= costlyRuns && c.seconds >= costlyTime.Seconds() && c.seconds >= c.runs*costlyRun.Seconds() {
		mean = time.Duration(c.seconds / c.runs * float64(time.Second))
	}
	before := time.Duration(c.mean.Load())
	if mean == before { // a store would invalidate the cache line on every processor
		return 0
	}
	c.mean.Store(int64(mean))
	switch {
	case before == 0:
		return 1
	case mean == 0:
		return -1
	default:
		return 0
	}
}

// total returns the recent time of all runs, in seconds.
func (c *cost) total() float64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.seconds
}
