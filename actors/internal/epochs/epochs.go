package epochs

import (
	"math"
	"time"

	"github.com/quern-io/quern/failure"
)

const (
	// Shift is the position of the epoch in the numbers that a shard issues, which leaves 2^32 for each epoch.
	Shift = 32
	// Reserve is how many numbers of an epoch are left when the shard raises it: half of them.
	Reserve uint64 = 1 << (Shift - 1)
	// Last is the highest epoch that fits into a number.
	Last uint64 = math.MaxUint32
)

// Covering returns the lowest epoch that still has its Reserve after a shard has issued the given number.
func Covering(number uint64) uint64 { return (number/Reserve + 1) / 2 }

const (
	day = 24 * 60 * 60 // in epochs, which count seconds

	// maxLead is how far an epoch may be ahead of the clock. The value must never be lowered. It is
	// large because an earlier release added a day to the epoch with every import and restore, and
	// the stores that were written by that release must also be below the ceiling.
	maxLead = 100 * day
	// importLead is how far ahead of the clock an import sets a shard's epoch, so that the shard
	// does not have to pause again during the rest of the import, or if the import is repeated.
	importLead = day
	// leadSlack is how far beyond maxLead an epoch can get through restarts and clock skew alone.
	leadSlack = day / 2
	// restartLead is how far quick restarts and clock skew take the epoch of a store ahead of the clock.
	restartLead = 60
	// lastSkipped is the highest epoch to which an import or a new owner skips. The remaining epochs last for a
	// century, even if a shard needs one every 40 seconds.
	lastSkipped = Last - 10*maxLead
)

// clockEpoch returns the epoch that corresponds to a time.
func clockEpoch(t time.Time) uint64 { return uint64(max(0, t.Unix())) }

func ceiling(now time.Time) uint64 { return clockEpoch(now) + maxLead }

// Next returns the epoch with which to take over a shard that has the given epoch.
//
// Releases up to 0.6.0 do not raise the epoch when its numbers run out, and count on into the following epochs.
// The store does not show how far, so Next skips the epochs that such an owner may have used. An epoch cannot be
// older than its distance from the ceiling. The square root of that distance covers a million numbers a second
// for 200 days, or half as many for two years, and yet leaves most of the room below the ceiling.
//
// An epoch that is not ahead of the clock does not skip past it, or every store would drift to the ceiling. Numbers
// cannot overtake the clock, so that is safe, except for the minutes in which the clock passes the epoch of a
// restore or an import. The upgrade notes cover those.
func Next(found uint64, now time.Time) uint64 {
	room := ceiling(now) - min(found, ceiling(now))
	next := min(found+uint64(math.Sqrt(float64(room))), lastSkipped)
	if found <= clockEpoch(now)+restartLead {
		next = min(next, clockEpoch(now))
	}
	return max(next, found+1)
}

// advanced returns the epoch that a store reaches by now at one epoch a second, given that the store
// had the specified epoch at the time in the second argument. Restarts and changes of owner are slower,
// unless the epoch is between the clock and the ceiling; see [Next].
func advanced(epoch uint64, at, now time.Time) uint64 {
	return epoch + uint64(max(0, now.Sub(at)/time.Second))
}

// Beyond returns an epoch that no other copy of a store can have reached by now, given that
// the store had the specified epoch at the time in the second argument.
func Beyond(epoch uint64, at, now time.Time) uint64 {
	if epoch > clockEpoch(now) && epoch > ceiling(at)+leadSlack {
		// An earlier release pushed this store above the ceiling. Keep the epoch's existing lead
		// over the clock, so that each restore of the same backup still gets a higher epoch than
		// the previous restore.
		return advanced(epoch, at, now) + day
	}
	return max(epoch, ceiling(now)) + 1
}

// Origin is an import request that carries the highest epoch of the exporting store and the
// time of the export.
type Origin interface {
	GetEpoch() uint64
	GetAtMs() int64
	GetAllowFutureEpoch() bool
}

// CheckExport rejects an epoch that would take this store above the ceiling. highest is the
// highest epoch that the store already has. An operator can lift the ceiling for the export of a store
// that has run with a wrong clock, because the fencing tokens of that store must not be issued again.
func CheckExport(q Origin, highest uint64, now time.Time) *failure.Error {
	epoch := q.GetEpoch()
	limit := max(ceiling(now), highest)
	if q.GetAllowFutureEpoch() {
		limit = max(limit, lastSkipped)
	}
	if epoch > limit {
		return failure.New(failure.InvalidField,
			"the export's epoch %d is more than %d days ahead of this node's clock (the highest epoch allowed is %d); "+
				"check the file and the clocks of both clusters, and see \"quern help clocks\"",
			epoch, maxLead/day, limit)
	}
	return nil
}

// ForImport returns the epoch that a shard must have for an import, or the shard's current epoch
// if that epoch is high enough. The result is above the export's epoch. For a durable store, the
// result is also ahead of the clock, because the exporting store may have been restarted since the
// export. The small lead of a new store does not count, because the clock would pass it during the import.
// An in-memory store takes its epoch from the clock again after a restart, so its epoch is raised as little
// as possible.
func ForImport(q Origin, current uint64, durable bool, now time.Time) uint64 {
	exported := q.GetEpoch()
	if !durable || current > max(exported, clockEpoch(now)+restartLead) {
		return max(current, exported+1)
	}
	reached := exported
	if q.GetAtMs() > 0 {
		reached = min(advanced(exported, time.UnixMilli(q.GetAtMs()), now), ceiling(now))
	}
	return max(Next(exported, now), reached, clockEpoch(now)+importLead)
}

// AfterImport estimates the first number that a store would issue after an import of the exported epoch.
// highest is the store's highest epoch. The result has a margin in case the epoch rose during the
// export, which only the last line of the exported file would show.
func AfterImport(exported, highest uint64, now time.Time) uint64 {
	return min(max(highest, exported, clockEpoch(now))+importLead, Last) << Shift
}
