//go:build system

package sim_test

import (
	"os"
	"slices"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// TestFixedSeeds runs the variations that the seed of TestSimulation lacks. Seeds 85 and 7700 use several
// servers. Seed 85 also has a large cluster, and seed 7700 changes the number of shards. Seed 3 makes
// the cluster read-only, seed 4 has continuous backup, and seed 9 has all shards on the leader. Seed 20 has
// them on one node of a shared store. In seed 18, machines come and go.
func TestFixedSeeds(t *testing.T) {
	all := []uint64{85, 7700, 2, 3, 4, 9, 20, 18}
	if tier.Race { // seeds 3 and 4 would each take ten minutes or more; TestStandalone has backups and read-only periods too
		all = all[:3]
	}
	if os.Getenv(seeds.Variable) != "" {
		all = slices.Collect(seeds.Each(t, 1))
	}
	runCampaign(t, func(c *campaign) (uint64, bool) {
		if c.started == len(all) {
			return 0, false
		}
		return all[c.started], true
	})
}
