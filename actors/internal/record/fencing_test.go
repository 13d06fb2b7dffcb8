package record

import (
	"errors"
	"slices"
	"strconv"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

func TestLockIsRememberedForSevenDays(t *testing.T) {
	t.Parallel()
	var marks []GuardMark
	for i := range limit {
		marks = WithMark(marks, &handles.Guard{Lock: strconv.Itoa(i), Token: 5}, int64(i)*granularity)
	}
	another := &handles.Guard{Lock: "another", Token: 1}
	if err := CheckFencing(marks, another, kept-1); !errors.Is(err, failure.Overloaded) {
		t.Errorf("within the period: got %v, want OVERLOADED", err)
	}
	if err := CheckFencing(marks, another, kept); err != nil {
		t.Errorf("after the period: %v", err)
	}
	after := WithMark(marks, another, kept)
	for i := range limit {
		stale := &handles.Guard{Lock: strconv.Itoa(i), Token: 4}
		if !errors.Is(CheckFencing(marks, stale, kept), failure.FencedToken) {
			t.Errorf("With has changed the mark of lock %d in its argument", i)
		}
		if fenced := errors.Is(CheckFencing(after, stale, kept), failure.FencedToken); fenced != (i > 0) {
			t.Errorf("a stale token of lock %d: fenced is %t", i, fenced)
		}
	}
}

// TestMergeKeepsTheHighestToken includes an import that names a lock twice.
func TestMergeKeepsTheHighestToken(t *testing.T) {
	t.Parallel()
	marks := []GuardMark{{Lock: "lower", Token: 1}, {Lock: "higher", Token: 9}}
	got := MergeMarks(marks, []*storev1.GuardMark{
		{Lock: "lower", Token: 5},
		{Lock: "higher", Token: 5},
		{Lock: "twice", Token: 3},
		{Lock: "twice", Token: 7},
		{Lock: "no token"},
	}, 0)
	want := []GuardMark{{Lock: "lower", Token: 5}, {Lock: "higher", Token: 9}, {Lock: "twice", Token: 7}}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
