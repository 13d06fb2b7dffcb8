//go:build system

package sim_test

import (
	"testing"

	"github.com/quern-io/quern/internal/test/rig/replay"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// TestFixedSeeds runs the variations that the seed of TestSimulation lacks.
func TestFixedSeeds(t *testing.T) {
	replay.SkipIfLeftToOverlay(t)
	fixed := fixedClusters[1:]
	if tier.Race { // a later seed may take ten minutes; TestStandalone has backups and read-only periods too
		fixed = fixed[:3]
	}
	all := chosenSeeds(t, fixed)
	runCampaign(t, func(c *campaign) (uint64, bool) {
		if c.started == len(all) {
			return 0, false
		}
		return all[c.started], true
	})
}
