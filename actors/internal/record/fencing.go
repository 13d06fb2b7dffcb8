package record

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// A grain remembers the highest fencing token of each lock, as a GuardMark. The functions that apply this rule never
// modify a slice of marks, so a turn can be undone by keeping the old slice. Times are in Unix milliseconds.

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
func CheckFencing(marks []GuardMark, guard *handles.Guard, now int64) error {
	i := find(marks, guard.Lock)
	switch {
	case i >= 0 && guard.Token < marks[i].Token:
		return failure.New(failure.FencedToken, "stale fencing token for lock %q: the key has seen token %d, got %d",
			guard.Lock, marks[i].Token, guard.Token)
	case i < 0 && len(marks) >= limit && now-marks[oldest(marks)].Used < kept:
		return errFull
	default:
		return nil
	}
}

// WithMark returns the marks after a guard that Check has accepted, or nil if they are unchanged.
func WithMark(marks []GuardMark, guard *handles.Guard, now int64) []GuardMark {
	return with(marks, GuardMark{Lock: guard.Lock, Token: guard.Token, Used: now / granularity * granularity})
}

// WithReadMark returns the marks after a read under a guard, or nil if they are unchanged. They are if they have seen the
// token, or have no room for its lock, whose writes then fail too.
//
// A read does not reserve its lock's place. Its mark counts as just old enough to be replaced, so the readers of a
// shared key, each under its own lock, never keep a writer out.
func WithReadMark(marks []GuardMark, guard *handles.Guard, now int64) []GuardMark {
	if HasSeen(marks, guard) || CheckFencing(marks, guard, now) != nil {
		return nil
	}
	mark := GuardMark{Lock: guard.Lock, Token: guard.Token, Used: max(now-kept, 0)}
	if i := find(marks, guard.Lock); i >= 0 {
		mark.Used = max(mark.Used, marks[i].Used)
	}
	return with(marks, mark)
}

// with returns a copy of the marks that has the given one, or nil if they already have it.
func with(marks []GuardMark, mark GuardMark) []GuardMark {
	i := find(marks, mark.Lock)
	if i >= 0 && marks[i] == mark {
		return nil
	}
	marks = append(make([]GuardMark, 0, len(marks)+1), marks...)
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

// HasSeen reports whether the marks have a guard's token, or a later token of its lock.
func HasSeen(marks []GuardMark, guard *handles.Guard) bool {
	i := find(marks, guard.Lock)
	return i >= 0 && marks[i].Token >= guard.Token
}

// Tokens has the highest token of each lock under which one operation is made.
type Tokens []handles.Guard

// With adds a token, which may be nil. Like append, it may modify t.
func (t Tokens) With(guard *handles.Guard) Tokens {
	if guard == nil {
		return t
	}
	for i := range t {
		if t[i].Lock == guard.Lock {
			t[i].Token = max(t[i].Token, guard.Token)
			return t
		}
	}
	return append(t, *guard)
}

// Of returns the token of a lock, or 0.
func (t Tokens) Of(lock string) uint64 {
	for _, one := range t {
		if one.Lock == lock {
			return one.Token
		}
	}
	return 0
}

// MergeMarks returns the marks after an import, with the highest token of each lock. It skips invalid marks, and
// keeps the most recently used ones if there are too many.
func MergeMarks(marks []GuardMark, imported []*storev1.GuardMark, now int64) []GuardMark {
	merged := slices.Clone(marks)
	for _, m := range imported {
		mark := GuardMark{Lock: m.GetLock(), Token: m.GetToken(), Used: min(m.GetUsedAtMs(), now/granularity*granularity)}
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
	slices.SortStableFunc(merged, func(a, b GuardMark) int { return cmp.Compare(b.Used, a.Used) })
	return merged[:min(len(merged), limit)]
}

// find returns the index of a lock's mark, or -1 if there is none.
func find(marks []GuardMark, lock string) int {
	return slices.IndexFunc(marks, func(m GuardMark) bool { return m.Lock == lock })
}

// oldest returns the index of the least recently used mark.
func oldest(marks []GuardMark) (index int) {
	for i := range marks {
		if marks[i].Used < marks[index].Used {
			index = i
		}
	}
	return index
}

// MaxMarks is the number of locks whose fencing tokens a grain can remember.
const MaxMarks = 16

// GuardMark is the highest fencing token of one lock that a grain has seen.
type GuardMark struct {
	Lock  string
	Token uint64
	// Used is the approximate time of the last write under the lock, in Unix milliseconds; see also WithReadMark.
	Used int64
}

// Field numbers of GuardRecord and GuardMark.
const (
	fieldMarks = 1

	fieldMarkLock  = 1
	fieldMarkToken = 2
	fieldMarkUsed  = 3
)

var errMarks = errors.New("actors: guard record has an invalid mark, a duplicate mark or too many marks")

// AppendMarks appends a GuardRecord. It does not use package proto, so that encoding cannot fail.
func AppendMarks(b []byte, marks []GuardMark) []byte {
	for i := range marks {
		m := &marks[i]
		used := uint64(m.Used)
		size := sizeString(m.Lock) + tagBytes + protowire.SizeVarint(m.Token)
		if used != 0 {
			size += tagBytes + protowire.SizeVarint(used)
		}
		b = protowire.AppendTag(b, fieldMarks, protowire.BytesType)
		b = protowire.AppendVarint(b, uint64(size))
		b = appendString(b, fieldMarkLock, m.Lock)
		b = appendUint(b, fieldMarkToken, m.Token)
		if used != 0 {
			b = appendUint(b, fieldMarkUsed, used)
		}
	}
	return b
}

// DecodeMarks decodes a GuardRecord. An empty record has no marks.
func DecodeMarks(b []byte) ([]GuardMark, error) {
	var r storev1.GuardRecord
	if err := proto.Unmarshal(b, &r); err != nil {
		return nil, fmt.Errorf("actors: guard record: %w", err)
	}
	var marks []GuardMark
	for _, m := range r.GetMarks() {
		duplicate := slices.ContainsFunc(marks, func(earlier GuardMark) bool { return earlier.Lock == m.GetLock() })
		if m.GetLock() == "" || m.GetToken() == 0 || m.GetUsedAtMs() < 0 || duplicate || len(marks) == MaxMarks {
			return nil, errMarks
		}
		marks = append(marks, GuardMark{Lock: m.GetLock(), Token: m.GetToken(), Used: m.GetUsedAtMs()})
	}
	return marks, nil
}
