package node

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/cluster/controller"
)

// timeSource is a store that has a clock of its own: that of the database, or the median of the voters'.
type timeSource interface {
	Clock(ctx context.Context) (time.Time, error)
}

// checkedClock is the time of day for the shards of a member. It follows the machine's clock only when
// the store's clock agrees, and advances by the monotonic clock in between. One machine whose clock
// jumps ahead therefore cannot take its shards along. The methods may be called concurrently.
type checkedClock struct {
	machine func() time.Time
	store   timeSource
	// last is nil until the clocks have agreed. The member has no shards until then.
	last atomic.Pointer[clockReading]
}

type clockReading struct {
	timeOfDay time.Time
	taken     time.Time // has a monotonic reading
}

// now implements actors.Config.TimeOfDay.
func (c *checkedClock) now() time.Time {
	last := c.last.Load()
	if last == nil {
		return c.machine()
	}
	return last.timeOfDay.Add(time.Since(last.taken))
}

// measure implements controller.Config.Skew.
func (c *checkedClock) measure(ctx context.Context) (time.Duration, error) {
	reading := &clockReading{timeOfDay: c.machine().Round(0), taken: time.Now()}
	there, err := c.store.Clock(ctx)
	if err != nil {
		return 0, err
	}
	skew := reading.timeOfDay.Add(time.Since(reading.taken) / 2).Sub(there)
	if skew.Abs() <= controller.MaxSkew {
		c.last.Store(reading)
	}
	return skew, nil
}
