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
	for omit, first := range map[lease.Omitted]uint64{
		lease.NoWait: 0, lease.NoGap: 0, lease.FromEnd: 90, lease.AnyEpoch: 0, lease.NoMargin: 80,
		lease.Unasked: 0,
	} {
		t.Run(string(omit), func(t *testing.T) {
			t.Parallel()
			for seed := first; seed < first+300; seed++ {
				if w := play(seed, omit, seed%2 == 1); w.wrong != "" {
					t.Logf("seed %d: %s", seed, w.wrong)
					return
				}
			}
			t.Error("not noticed")
		})
	}
}
