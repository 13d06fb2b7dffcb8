package lock

import (
	"time"

	"github.com/quern-io/quern/internal/kind"
)

// A lease must never end early, so its end cannot be stored as a time of day: the next owner of the shard may have
// a clock that is ahead. The record has the rest of the lease instead, and a reload continues from there.
//
// A lease passes in steps, and the end of each step stores the new rest. A reload therefore repeats at most one step.
//
// A holder that renews its lease would pay for those commits again and again. So a Renew with an unchanged TTL makes
// the lease a single step. The record then has the whole TTL, and further renewals leave it as it is. If such a holder
// disappears, the next reload grants it the whole TTL once more, but in steps.

// A step is a sixteenth of the TTL, within these bounds. All are in milliseconds.
const (
	stepsPerLease = 16
	minStep       = int64(time.Second / time.Millisecond)
	maxStep       = int64(10 * time.Minute / time.Millisecond)
	// timerDelay is taken off a step, because the shard's timers fire late.
	timerDelay = 200
)

// firstStep returns the length of the first step of the rest of a lease.
func firstStep(ttl, rest int64) int64 {
	step := min(ttl/stepsPerLease, maxStep) - timerDelay
	return min(max(step, minStep), rest)
}

// beginStep begins the next step of a lease that has the given rest, and returns the end of that step.
func (e *lockEntry) beginStep(now, rest int64) (due int64) {
	step := firstStep(e.ttl, rest)
	e.afterDue = rest - step
	return now + step
}

// endStep stores the rest of a lease whose step has ended. If the whole lease has passed, the entry stays due, but
// at the lease's end.
func (l *lock) endStep(e *lockEntry, now int64) {
	l.touch(e)
	end := e.due + e.afterDue
	if end <= now {
		e.afterDue = 0
		l.setDue(e, end)
		return
	}
	l.storeRest(e, end-now)
	l.setDue(e, e.beginStep(now, end-now))
}

// storeRest puts the rest of a lease into the record.
func (l *lock) storeRest(e *lockEntry, rest int64) {
	if e.stored != rest {
		e.stored = rest
		l.storeQuietly(e)
	}
}

// storeQuietly makes the turn store an entry whose change watchers do not see.
func (l *lock) storeQuietly(e *lockEntry) {
	l.rewrite(e.run)
	l.armed = 0 // so that arm reports the change, and moves the timer in the same commit
}

// confirm marks an entry as held, and starts or restarts its lease. It reports whether the state or the TTL has changed.
func (l *lock) confirm(t *kind.Turn, e *lockEntry, ttl int64, renews bool) (changed bool) {
	l.touch(e)
	changed = e.ttl != ttl || e.state != held
	if changed {
		l.rewrite(e.run)
	}
	e.ttl = ttl
	e.state, e.away = held, false
	l.storeRest(e, ttl)
	if renews && !changed {
		e.afterDue = 0
		l.setDue(e, t.Now()+ttl)
	} else {
		l.setDue(e, e.beginStep(t.Now(), ttl))
	}
	return changed
}
