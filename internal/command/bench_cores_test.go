package command

import (
	"slices"
	"testing"

	"github.com/quern-io/quern/bench"
)

func TestCoreCounts(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		allowed float64
		present int
		want    []int
	}{
		{0.5, 8, []int{1}},
		{2.5, 8, []int{1, 2}},
		{16, 4, []int{1, 2, 4}},
		{12, 12, []int{1, 2, 4, 8, 12}},
	} {
		if got := coreCounts(tc.allowed, tc.present); !slices.Equal(got, tc.want) {
			t.Errorf("coreCounts(%v, %d) = %v, want %v", tc.allowed, tc.present, got, tc.want)
		}
	}
}

func TestFaultyRunHasNoRate(t *testing.T) {
	t.Parallel()
	for _, r := range []*bench.Result{{}, {Ops: 1, Lost: 1}, {Ops: 1, Errors: 1}, {Ops: 1, Unknown: 1}, {Ops: 1, Interrupted: true}} {
		if checkRate(r) == nil {
			t.Errorf("checkRate accepts %+v", r)
		}
	}
}
