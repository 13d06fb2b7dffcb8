package actors

import (
	"log/slog"
	"time"
)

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

// followTimeOfDay adjusts the clocks of the shards that this node serves. It runs in each sweep.
func (r *Runtime) followTimeOfDay() {
	if r.cfg.Now != nil {
		return
	}
	target := r.trueOrigin()
	var longest time.Duration
	for _, s := range r.shards {
		if s.ownership.isReady() {
			longest = max(longest, s.clock.approach(target))
		}
	}
	if longest >= loggedJump {
		r.log.Warn("the time of day has jumped forward; reminders, locks and stored results follow it", slog.Duration("by", longest))
	}
}

// approach moves the clock toward the given origin, and returns how far it has jumped forward. Only
// the sweeper calls it.
func (k *shardClock) approach(target int64) (jump time.Duration) {
	origin := k.origin.Load()
	lead := time.Duration(origin-target) * time.Millisecond
	// A swap fails if the shard has just started its clock again, which then takes precedence.
	switch {
	case lead < -clockTolerance && k.origin.CompareAndSwap(origin, target):
		return -lead
	case lead > clockTolerance:
		k.floor.Store(k.seen())
		k.origin.CompareAndSwap(origin, origin-clockSlew.Milliseconds())
	}
	return 0
}

// ClockLead returns the most by which the time of a shard of this node is ahead of the time of day.
// The lead is large if a clock was ahead when the shard last committed.
func (r *Runtime) ClockLead() time.Duration {
	if r.cfg.Now != nil {
		return 0
	}
	target := r.trueOrigin()
	var lead int64
	for _, s := range r.shards {
		if s.ownership.isReady() {
			lead = max(lead, s.clock.origin.Load()-target)
		}
	}
	return time.Duration(lead) * time.Millisecond
}
