package actors

import (
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/workers"
)

// shardClock is a shard's own clock. The clock starts at the time of the last commit or at the wall
// clock time, whichever is later, and then follows the monotonic clock. The sweeper corrects it; see
// Runtime.followTimeOfDay.
type shardClock struct {
	cached int64 // the last result of shard.now; never decreases
	asked  bool  // the field cached has been updated in the current batch
	runs   bool
	// simulated is Config.Now. The field is nil if the shard uses the system clock.
	simulated func() time.Time
	// origin is the shard's time at clockOrigin, in Unix milliseconds. For a simulated clock, it is the
	// difference from that clock.
	origin atomic.Int64
	// floor is the time when the origin was last lowered. It keeps the result of seen from decreasing.
	floor atomic.Int64
	// jumping is set while the event shard.jumpClock is in the mailbox.
	jumping atomic.Bool
}

// start sets the clock, given the time of the last commit and Runtime.trueOrigin. A clock that is
// already running never goes backward.
func (k *shardClock) start(last, trueOrigin int64) {
	if k.runs {
		last = max(last, k.seen())
	}
	reading := time.Since(clockOrigin).Milliseconds()
	if k.simulated != nil {
		reading = k.simulated().UnixMilli()
		trueOrigin = 0
	}
	k.origin.Store(max(last-reading, trueOrigin))
	k.cached = max(k.cached, last)
	k.runs = true
	k.asked = false
}

// clockOrigin is the reference point for all monotonic times in this process. Such times are
// negative in a testing/synctest bubble, so only 0 may stand for "no time".
var clockOrigin = workers.Origin

// seen returns the shard's current time without caching it. Any goroutine may call it.
func (k *shardClock) seen() int64 { return max(k.at(time.Since(clockOrigin)), k.floor.Load()) }

// reached reports whether the shard's time has reached the given time; 0 means never. Any goroutine may
// call it.
func (k *shardClock) reached(at int64) bool { return at != 0 && at <= k.seen() }

// at returns the shard's time at the given duration after clockOrigin. A simulated clock
// ignores the duration and returns its current time.
func (k *shardClock) at(passed time.Duration) int64 {
	if k.simulated != nil {
		return k.simulatedTime()
	}
	return k.origin.Load() + passed.Milliseconds()
}

func (k *shardClock) simulatedTime() int64 {
	return k.origin.Load() + k.simulated().UnixMilli()
}

// moment converts a time to the format of call.deadline, which is nanoseconds since clockOrigin on
// the monotonic clock. Only the zero time is converted to 0.
func moment(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	passed := t.Sub(clockOrigin)
	if t == t.Round(0) { //nolint:staticcheck // == tells whether t has a monotonic reading, Equal does not
		// t is a wall clock time, and the wall clock may have been adjusted since clockOrigin.
		passed = time.Since(clockOrigin) + time.Until(t)
	}
	if passed == 0 {
		return -1
	}
	return int64(passed)
}

// deadlinePassed reports whether a call's deadline has passed.
func (s *shard) deadlinePassed(c *call) bool {
	if c.deadline == 0 {
		return false
	}
	passed := time.Since(clockOrigin)
	if !s.clock.asked {
		s.clock.beginAt(passed) // reuse this reading for the batch
	}
	return c.deadline <= int64(passed)
}

// begin starts a batch. The next call of shard.now reads the clock.
func (k *shardClock) begin() { k.asked = false }

// beginAt starts a batch at a time that the caller has already read.
func (k *shardClock) beginAt(passed time.Duration) {
	k.cached, k.asked = max(k.cached, k.at(passed)), true
}

// now returns the shard's time in Unix milliseconds. It reads the clock at most once per
// batch.
func (s *shard) now() int64 {
	k := &s.clock
	if !k.asked {
		k.beginAt(time.Since(clockOrigin))
	}
	return k.cached
}
