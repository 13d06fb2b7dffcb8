package actors

import (
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/workers"
	"github.com/quern-io/quern/internal/kind"
)

// shardClock is a shard's own clock. The clock starts at the time of the last commit or at the wall
// clock time, whichever is later, and then follows the monotonic clock. The sweeper corrects it; see
// Runtime.followTimeOfDay.
type shardClock struct {
	cached int64 // the last result of shard.now; never decreases
	asked  bool  // the field cached has been updated in the current batch
	exact  bool  // it has also been updated for the current call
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

// start sets the clock, given the time of the last commit and Runtime.commonOrigin. A clock that is
// already running never goes backward.
func (k *shardClock) start(last, common int64) {
	if k.runs {
		last = max(last, k.seen())
	}
	reading := time.Since(clockOrigin).Milliseconds()
	if k.simulated != nil {
		reading = k.simulated().UnixMilli()
		common = 0
	}
	k.origin.Store(max(last-reading, common))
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

// farthest limits the distance of a deadline, so that no sum with it overflows.
const farthest = 200 * 365 * 24 * time.Hour

// moment converts a time to the format of call.deadline, which is nanoseconds since clockOrigin on
// the monotonic clock. Only the zero time is converted to 0.
func moment(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	passed := t.Sub(clockOrigin)
	if t == t.Round(0) { //nolint:staticcheck // == tells whether t has a monotonic reading, Equal does not
		// t is a wall clock time, and the wall clock may have been adjusted since clockOrigin.
		passed = time.Since(clockOrigin) + min(time.Until(t), farthest)
	}
	if passed == 0 {
		return -1
	}
	return int64(min(passed, farthest))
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
func (k *shardClock) begin() { k.asked, k.exact = false, false }

// beginCall starts a call within a batch.
func (k *shardClock) beginCall() { k.exact = false }

// catchUp makes shard.now return a time after the arrival of the current call, which may be later than the start of the
// batch. It reads the clock at most once for each call.
func (k *shardClock) catchUp() {
	if !k.exact {
		k.beginAt(time.Since(clockOrigin))
		k.exact = true
	}
}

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

// The time of day can be wrong, and can be corrected in either direction. The time of a shard never
// decreases, because stored times are ordered by it. So a shard that is behind the time of day jumps
// forward, and a shard that is ahead runs slowly until the time of day has caught up. Deadlines of
// calls and transactions use the monotonic clock, and epochs do not depend on the time of a shard.

const (
	// clockTolerance is the difference that is left alone. The two clocks cannot be read at the same instant.
	clockTolerance = 100 * time.Millisecond
	// clockSlew is how much of its lead a shard loses in each sweep, which makes it run 10% slow.
	clockSlew = sweepEvery / 10
	// loggedJump is the smallest jump that is logged.
	loggedJump = 10 * time.Second
)

// trueOrigin returns the shardClock.origin of a shard that agrees with the time of day.
func (r *Runtime) trueOrigin() int64 {
	// In this order, a delay between the two readings cannot make a shard jump ahead.
	now := r.cfg.TimeOfDay()
	return now.UnixMilli() - time.Since(clockOrigin).Milliseconds()
}

// commonOrigin returns the origin to which a shard sets its clock. Rounding and delays make each result of
// trueOrigin differ a little, so the node keeps one for as long as it is within clockTolerance. Its shards
// then have the same time. Any goroutine may call commonOrigin.
func (r *Runtime) commonOrigin() int64 {
	kept := r.keptOrigin.Load()
	if measured := r.trueOrigin(); max(measured-kept, kept-measured) > clockTolerance.Milliseconds() {
		// The swap fails if another shard has just replaced the origin.
		r.keptOrigin.CompareAndSwap(kept, measured)
	}
	return r.keptOrigin.Load()
}

// followTimeOfDay adjusts the clocks of the shards that this node serves. It runs in each sweep.
func (r *Runtime) followTimeOfDay() {
	if r.cfg.Now != nil {
		return
	}
	target := r.trueOrigin()
	var longest time.Duration
	for _, s := range r.shards {
		if !s.ownership.isReady() {
			continue
		}
		lead := s.clock.lead(target)
		if lead > clockTolerance {
			s.clock.slew()
		}
		if lead < -clockTolerance && !s.clock.jumping.Swap(true) {
			longest = max(longest, -lead)
			s.box.post(s.jumpClock)
		}
	}
	if longest >= loggedJump {
		r.log.Warn("the time of day has jumped forward; reminders and stored results follow it", slog.Duration("by", longest))
	}
}

// lead returns how far the clock is ahead of one that has the given origin.
func (k *shardClock) lead(origin int64) time.Duration {
	return time.Duration(k.origin.Load()-origin) * time.Millisecond
}

// slew makes the clock lose clockSlew. Only the sweeper calls it.
func (k *shardClock) slew() {
	origin := k.origin.Load()
	k.floor.Store(k.seen())
	// The swap fails if the shard has just set its clock, which then takes precedence.
	k.origin.CompareAndSwap(origin, origin-clockSlew.Milliseconds())
}

// jumpClock moves the shard's time forward to the time of day. The leases of locks move with it, because
// their holders rely on the time that really passes.
func (s *shard) jumpClock() {
	k := &s.clock
	defer k.jumping.Store(false)
	jump := -k.lead(s.rt.commonOrigin()).Milliseconds()
	if jump <= 0 {
		return
	}
	for g := range s.residents.all {
		if !g.kind.pins {
			continue
		}
		if p, ok := g.state.(kind.Postponer); ok {
			p.Postpone(jump)
		}
	}
	k.origin.Add(jump)
	k.begin()
}

// ClockLead returns the most by which the time of a shard of this node is ahead of the time of day.
// The lead is large if a clock was ahead when the shard last committed.
func (r *Runtime) ClockLead() time.Duration {
	if r.cfg.Now != nil {
		return 0
	}
	target := r.trueOrigin()
	var lead time.Duration
	for _, s := range r.shards {
		if s.ownership.isReady() {
			lead = max(lead, s.clock.lead(target))
		}
	}
	return lead
}
