package idempotency

import (
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/internal/kind"
)

// ScansPerRetention is the number of times in each retention period at which a grain's timer may fire.
const ScansPerRetention = 8

// ResultTimers is what a resident grain knows about the timers of its results. Times are in Unix milliseconds.
//
// A grain with stored results has a timer, which starts a scan once the oldest result has expired. A scan
// reads all of the grain's results, so the timer may fire only at fixed times. A record is therefore read
// about [ScansPerRetention] times, and after it expires, it is deleted at about the next fixed time. The
// fixed times also prevent duplicate timers: a reloaded grain does not know which timers are stored, but it
// computes the same time as before.
type ResultTimers struct {
	// stored is the due time of the grain's current timer in the store, or 0 if no such timer is known.
	stored int64
	// wanted is the earliest expiry for which the next commit must ensure a timer, or 0 if it needs no timer.
	wanted int64
	// fired holds the timers that wait for the scan in progress. Those timers stay in the store until the
	// scan ends, so that a scan that is interrupted starts again.
	fired []int64
	// replaced holds the timers that the next commit deletes. replacedAt is when a scan last replaced all
	// due timers.
	replaced   []int64
	replacedAt int64
}

// Want makes the next commit ensure a timer for a result that expires at the given time.
func (ts *ResultTimers) Want(expiry int64) { ts.wanted = host.Earlier(ts.wanted, expiry) }

// Fire notes a due timer, and reports whether it needs a scan. Otherwise a scan has already done its work,
// and the next commit deletes it.
func (ts *ResultTimers) Fire(due int64) (scans bool) {
	if due <= ts.replacedAt {
		ts.replaced = append(ts.replaced, due)
		return false
	}
	if !slices.Contains(ts.fired, due) {
		ts.fired = append(ts.fired, due)
	}
	return true
}

// Waiting reports whether a timer waits for a scan.
func (ts *ResultTimers) Waiting() bool { return len(ts.fired) > 0 }

// Abandon forgets the waiting timers, which stay in the store, and so fire again.
func (ts *ResultTimers) Abandon() { ts.fired = nil }

// Replace makes the next commit delete the waiting timers, because their scan has ended.
func (ts *ResultTimers) Replace(now int64) {
	ts.replaced = append(ts.replaced, ts.fired...)
	ts.replacedAt = now
	ts.stored = 0
	ts.fired = nil
}

// Take returns the timers that a commit must delete, and the one that it must add, or 0. Any later timer
// stays in the store until it fires.
func (ts *ResultTimers) Take(key string, now, retention int64) (deleted []int64, added int64) {
	if ts.wanted != 0 && (ts.stored == 0 || ts.wanted < ts.stored) {
		if due := scanTime(key, max(min(ts.wanted, kind.MaxDue), now+1), retention); due != ts.stored {
			ts.stored = due
			added = due
		}
	}
	deleted = ts.replaced
	ts.replaced = nil
	ts.wanted = 0
	return deleted, added
}

// scanTime rounds a time up to the next of a grain's fixed times. Those depend on the key, so that the scans
// of different grains are spread out.
func scanTime(key string, at, retention int64) int64 {
	interval := max(1, retention/ScansPerRetention)
	phase := int64(xxhash.Sum64String(key) % uint64(interval))
	return at + ((phase-at)%interval+interval)%interval
}
