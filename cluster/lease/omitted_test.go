//go:build long

package lease_test

import (
	"testing"

	"github.com/quern-io/quern/cluster/lease"
)

// TestOmittedRulesAreNoticed checks that the same simulation fails if any safety rule is disabled.
// Each case starts at a seed that is known to fail soon.
func TestOmittedRulesAreNoticed(t *testing.T) {
	t.Parallel()
	for omit, c := range map[lease.Omitted]struct {
		variation variation
		first     uint64
	}{
		lease.NoWait:          {mixed, 0},
		lease.NoGap:           {mixed, 0},
		lease.FromEnd:         {mixed, 90},
		lease.AnyEpoch:        {mixed, 0},
		lease.NoMargin:        {mixed, 80},
		lease.Unasked:         {mixed, 0},
		lease.NoFirstRenewal:  {lagging, 50},
		lease.NoSecondRenewal: {lagging, 0},
	} {
		t.Run(string(omit), func(t *testing.T) {
			t.Parallel()
			for seed := c.first; seed < c.first+300; seed++ {
				if w := play(seed, omit, c.variation); w.wrong != "" {
					t.Logf("seed %d: %s", seed, w.wrong)
					return
				}
			}
			t.Error("not noticed")
		})
	}
}
