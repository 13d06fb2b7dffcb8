package postgres

import (
	"testing"
	"time"
)

// TestOnlyAStandbyThatFallsBehindIsALongSnapshot checks every second on a server that makes 100 transactions a second.
func TestOnlyAStandbyThatFallsBehindIsALongSnapshot(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		standby bool
		lag     func(second int64) int64 // in seconds
		first   int64                    // the first second with a long snapshot, or 0
	}{
		"an idle standby":       {true, func(second int64) int64 { return second % 10 }, 0},
		"a report on a standby": {true, func(second int64) int64 { return max(0, second-20) }, 36},
		"overlapping reports":   {true, func(int64) int64 { return 60 }, 15},
		"a local snapshot":      {false, func(second int64) int64 { return second }, 1},
	} {
		var watched times
		var first int64
		for second := int64(0); second < 60 && first == 0; second++ {
			usual := watched.advance(position{time.Unix(second, 0), 100 * second})
			if oldestHolder([]holder{{Age: 100 * test.lag(second), Standby: test.standby}}, usual).Age > oldHorizon {
				first = second
			}
		}
		if first != test.first {
			t.Errorf("%s counts from second %d, want %d", name, first, test.first)
		}
	}
}
