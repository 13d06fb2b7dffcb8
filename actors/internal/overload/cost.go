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

// Runs are timed by the wall clock, so a run also looks long if the system has taken its processor away. The chance
// of that is proportional to the run's own length. Unless the process gets all its processors, one long run is
// therefore attributed to an interruption for each interruptionInterval that the short runs have taken.
const interruptionInterval = 200 * time.Microsecond

// cost estimates the time that the handlers of one kind take.
type cost struct {
	// mean is the mean time of a run while the kind is costly, and 0 otherwise. It changes only under mu.
	mean atomic.Int64
	// messageMean is a moving average of the last timed runs of messages. It does not age, so that it also describes
	// messages that are rare.
	messageMean atomic.Int64

	mu                       sync.Mutex
	runs, seconds, long      float64
	messages, messageSeconds float64 // the sums behind messageMean
	// interruptions is the part of long that interruptions could explain. It is ignored while fullSpeed is set.
	interruptions float64
	fullSpeed     bool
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
	} else {
		c.interruptions += float64(took) / float64(interruptionInterval)
	}
	return c.judge()
}

// addMessage is like add for messageMean. The weights keep a rare method, whose runs are all timed, from deciding for its kind.
func (c *cost) addMessage(took time.Duration, weight float64) {
	const samples = 16
	const kept = 1 - 1.0/samples
	c.mu.Lock()
	defer c.mu.Unlock()
	c.messages = kept*max(c.messages, samples) + weight
	c.messageSeconds = kept*c.messageSeconds + took.Seconds() + (weight-1)*min(took, 2*costlyRun).Seconds()
	c.messageMean.Store(int64(c.messageSeconds / c.messages * float64(time.Second)))
}

// tick ages the figures. The argument comes from Node.measureSpeed. Like add, tick returns 1, -1 or 0.
func (c *cost) tick(fullSpeed bool) (change int32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.runs *= decay
	c.seconds *= decay
	c.long *= decay
	c.interruptions *= decay
	c.fullSpeed = fullSpeed
	return c.judge()
}

func (c *cost) judge() (change int32) {
	long := c.long
	if !c.fullSpeed {
		long -= c.interruptions
	}
	var mean time.Duration
	if long >= costlyRuns && c.seconds >= costlyTime.Seconds() && c.seconds >= c.runs*costlyRun.Seconds() {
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

// count returns the number of recent runs.
func (c *cost) count() float64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.runs
}

// total returns the recent time of all runs, in seconds.
func (c *cost) total() float64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.seconds
}
