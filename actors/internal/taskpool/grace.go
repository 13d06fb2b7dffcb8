package taskpool

import (
	"sync/atomic"
	"time"
)

// GraceLapse is how long a grace period outlasts its deadline, or the latest call of [Grace.Renew].
const GraceLapse = 3 * time.Second

// Grace is the time that the running attempts of a shard get to finish, during which it starts no others. The
// zero Grace is not in effect. Its methods may be called concurrently.
type Grace struct{ period atomic.Pointer[gracePeriod] }

// gracePeriod is immutable.
type gracePeriod struct{ deadline, renewed time.Time }

// Renew begins a grace period of the given length, or keeps the current one from lapsing. If end is not nil,
// it replaces the deadline. Renew reports whether the deadline has passed.
func (g *Grace) Renew(length time.Duration, end *time.Time) (over bool) {
	now := time.Now()
	period := &gracePeriod{deadline: now.Add(length), renewed: now}
	if end != nil {
		period.deadline = *end
	} else if last := g.period.Load(); last != nil {
		period.deadline = last.deadline
	}
	g.period.Store(period)
	return !now.Before(period.deadline)
}

// Active reports whether a grace period is in effect.
func (g *Grace) Active() bool {
	period := g.period.Load()
	return period != nil && time.Since(period.deadline) < GraceLapse
}

// Lapsed reports whether a grace period has ended, so that waiting tasks may start. It ends a period that is
// no longer renewed, so it must be called regularly.
func (g *Grace) Lapsed() bool {
	period := g.period.Load()
	if period == nil {
		return false
	}
	if time.Since(period.renewed) >= GraceLapse {
		g.period.CompareAndSwap(period, nil)
	}
	return !g.Active()
}
