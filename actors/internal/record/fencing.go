package record

import (
	"cmp"
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

const (
	// limit is the number of locks that a grain remembers. A further lock replaces the least recently used one,
	// unless even that one was used within the period kept.
	limit = MaxMarks
	kept  = int64(7 * 24 * time.Hour / time.Millisecond)
	// granularity is the precision of a mark's time of use, so that most writes with the same token do not
	// rewrite the record.
	granularity = int64(time.Hour / time.Millisecond)
)

var errFull = failure.New(failure.Overloaded,
	"too many locks have guarded this key in the last 7 days: limit 16; guard it with fewer locks").After(time.Minute)

// CheckFencing returns FENCED_TOKEN if a guard's token is lower than its lock's highest token, and OVERLOADED if there
// is no room for a new lock.
func CheckFencing(marks []Mark, guard *handles.Guard, now int64) error {
	i := find(marks, guard.Lock)
	switch {
	case i >= 0 && guard.Token < marks[i].Token:
		return failure.New(failure.FencedToken, "stale fencing token for lock %q: the key was written with token %d, got %d",
			guard.Lock, marks[i].Token, guard.Token)
	case i < 0 && len(marks) >= limit && now-marks[oldest(marks)].Used < kept:
		return errFull
	default:
		return nil
	}
}

// WithMark returns the marks after a guard that Check has accepted, or nil if they are unchanged.
func WithMark(marks []Mark, guard *handles.Guard, now int64) []Mark {
	i := find(marks, guard.Lock)
	mark := Mark{Lock: guard.Lock, Token: guard.Token, Used: now / granularity * granularity}
	if i >= 0 && marks[i] == mark {
		return nil
	}
	marks = append(make([]Mark, 0, len(marks)+1), marks...)
	switch {
	case i >= 0:
		marks[i] = mark
	case len(marks) < limit:
		marks = append(marks, mark)
	default:
		marks[oldest(marks)] = mark
	}
	return marks
}

// MergeMarks returns the marks after an import, with the highest token of each lock. It skips invalid marks, and
// keeps the most recently used ones if there are too many.
func MergeMarks(marks []Mark, imported []*storev1.GuardMark, now int64) []Mark {
	merged := slices.Clone(marks)
	for _, m := range imported {
		mark := Mark{Lock: m.GetLock(), Token: m.GetToken(), Used: min(m.GetUsedAtMs(), now/granularity*granularity)}
		if mark.Lock == "" || mark.Token == 0 || mark.Used < 0 {
			continue
		}
		i := find(merged, mark.Lock)
		if i < 0 {
			merged = append(merged, mark)
		} else if merged[i].Token < mark.Token {
			merged[i] = mark
		}
	}
	slices.SortStableFunc(merged, func(a, b Mark) int { return cmp.Compare(b.Used, a.Used) })
	return merged[:min(len(merged), limit)]
}

// find returns the index of a lock's mark, or -1 if there is none.
func find(marks []Mark, lock string) int {
	return slices.IndexFunc(marks, func(m Mark) bool { return m.Lock == lock })
}

// oldest returns the index of the least recently used mark.
func oldest(marks []Mark) (index int) {
	for i := range marks {
		if marks[i].Used < marks[index].Used {
			index = i
		}
	}
	return index
}
