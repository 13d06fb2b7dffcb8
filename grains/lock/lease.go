package lock

import (
	"time"

	"github.com/quern-io/quern/internal/kind"
)

// A lease must never end early, so its end cannot be stored as a time of day: the next owner of the shard may have
// a clock that is ahead. The record has the lease's remaining time instead, which is updated about 16 times per TTL. A
// reload continues from there, and so extends the lease by at most one such interval.
//
// A holder that renews its lease would pay for those commits again and again. So a Renew with an unchanged TTL makes
// the whole lease one interval. The record then has the whole TTL, and further renewals leave it as it is. If such a holder
// disappears, the next reload grants it the whole TTL once more, with the usual updates.

// An interval is a sixteenth of the TTL, within these bounds. All are in milliseconds.
const (
	intervalsPerLease = 16
	minInterval       = int64(time.Second / time.Millisecond)
	maxInterval       = int64(10 * time.Minute / time.Millisecond)
	// timerDelay is taken off an interval, because the shard's timers fire late.
	timerDelay = 200
)

// nextInterval returns the length of the next interval of a lease.
func nextInterval(ttl, remaining int64) int64 {
	interval := min(ttl/intervalsPerLease, maxInterval) - timerDelay
	return min(max(interval, minInterval), remaining)
}

// beginInterval begins the next interval of a lease that has the given remaining time, and returns the end of that interval.
func (e *lockEntry) beginInterval(now, remaining int64) (due int64) {
	interval := nextInterval(e.ttl, remaining)
	e.afterDue = remaining - interval
	return now + interval
}

// endInterval stores the remaining time of a lease whose interval has ended. If the whole lease has passed, the entry stays
// due, but at the lease's end.
func (l *lock) endInterval(e *lockEntry, now int64) {
	l.touch(e)
	end := e.due + e.afterDue
	if end <= now {
		e.afterDue = 0
		l.setDue(e, end)
		return
	}
	l.storeRemaining(e, end-now)
	l.setDue(e, e.beginInterval(now, end-now))
}

// storeRemaining puts the remaining time of a lease into the record.
func (l *lock) storeRemaining(e *lockEntry, remaining int64) {
	if e.stored != remaining {
		e.stored = remaining
		l.storeQuietly(e)
	}
}

// storeQuietly makes the turn store an entry whose change watchers do not see.
func (l *lock) storeQuietly(e *lockEntry) {
	l.rewrite(e.chunk)
	l.armed = 0 // so that arm reports the change, and moves the timer in the same commit
}

// confirm marks an entry as held, and starts or restarts its lease. It reports whether the state or the TTL has changed.
func (l *lock) confirm(t *kind.Turn, e *lockEntry, ttl int64, renews bool) (changed bool) {
	l.touch(e)
	changed = e.ttl != ttl || e.state != held
	if changed {
		l.rewrite(e.chunk)
	}
	e.ttl = ttl
	e.state, e.away = held, false
	l.storeRemaining(e, ttl)
	if renews && !changed {
		e.afterDue = 0
		l.setDue(e, t.Now()+ttl)
	} else {
		l.setDue(e, e.beginInterval(t.Now(), ttl))
	}
	return changed
}
