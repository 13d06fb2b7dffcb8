package actors

import (
	"time"

	"github.com/quern-io/quern/failure"
)

// Fencing tokens and versions carry their shard's epoch in their upper half, so they rise as
// long as epochs do. A restored store cannot know which epochs the lost store reached after the
// backup, or which ones other restores used. The clock is all that these stores share, so every
// store obeys one rule:
//
//	No epoch in use is above the ceiling, which is the Unix time in seconds plus maxLead.
//
// A node starts at the clock or one above the last epoch, and the ceiling outruns such steps.
// An import refuses epochs above the ceiling. A restore continues just above the ceiling, and
// the store stays closed until the ceiling has caught up ([Revive]). The ceiling does not depend
// on any store's history, so no sequence of imports and restores accumulates a lead.

const (
	day = 24 * 60 * 60 // in epochs, which count seconds

	// maxLead is how far an epoch may be ahead of the clock. It must never be lowered. It is
	// large because the previous release added a day with every import and restore, and the
	// stores that it wrote must be below the ceiling too.
	maxLead = 100 * day
	// importLead is how far ahead of the clock an import puts a shard, so that the shard need
	// not pause again for the rest of the import or for its repetition.
	importLead = day
	// leadSlack is the lead beyond maxLead that is put down to restarts and to clock skew.
	leadSlack = day / 2
)

// clockEpoch returns the epoch that corresponds to a time.
func clockEpoch(t time.Time) uint64 { return uint64(max(0, t.Unix())) }

func ceiling(now time.Time) uint64 { return clockEpoch(now) + maxLead }

// advanced returns the highest epoch that a store can have reached by now through restarts and
// changes of owner alone, if it had this epoch at the time at.
func advanced(epoch uint64, at, now time.Time) uint64 {
	return epoch + uint64(max(0, now.Sub(at)/time.Second))
}

// EpochBeyond returns an epoch that no other copy of a store has reached by now. The store had
// the given epoch at the time at.
func EpochBeyond(epoch uint64, at, now time.Time) uint64 {
	if epoch > clockEpoch(now) && epoch > ceiling(at)+leadSlack {
		// The previous release pushed this store above the ceiling. It keeps its lead, so that a
		// later restore of the same backup is still above an earlier one.
		return advanced(epoch, at, now) + day
	}
	return max(epoch, ceiling(now)) + 1
}

// exportOrigin is a request with the highest epoch of the store that exported its keys, and the
// time of the export.
type exportOrigin interface {
	GetEpoch() uint64
	GetAtMs() int64
}

// checkExportEpoch refuses an epoch that would take this store above the ceiling. highest is
// the highest epoch that the store already has.
func checkExportEpoch(epoch, highest uint64, now time.Time) *failure.Error {
	if limit := max(ceiling(now), highest); epoch > limit {
		return failure.New(failure.InvalidField,
			"the export's epoch %d is more than %d days ahead of the clock, limit %d: check the file and the clocks of both clusters",
			epoch, maxLead/day, limit)
	}
	return nil
}

// importEpoch returns the epoch that a shard must have for an import, or current if that is
// high enough. The result is above the export's epoch. In a durable store it is also above the
// clock, because the exporting store may have been restarted since. A store in memory restarts
// at the clock, so it takes no more lead than it must.
func importEpoch(q exportOrigin, current uint64, durable bool, now time.Time) uint64 {
	exported := q.GetEpoch()
	if !durable || current > max(exported, clockEpoch(now)) {
		return max(current, exported+1)
	}
	reached := exported
	if q.GetAtMs() > 0 {
		reached = min(advanced(exported, time.UnixMilli(q.GetAtMs()), now), ceiling(now))
	}
	return max(exported+1, reached, clockEpoch(now)+importLead)
}
