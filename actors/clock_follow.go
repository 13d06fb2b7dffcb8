package actors

import (
	"log/slog"
	"time"

	"github.com/quern-io/quern/internal/kind"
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
	jump := -k.lead(s.rt.trueOrigin()).Milliseconds()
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
