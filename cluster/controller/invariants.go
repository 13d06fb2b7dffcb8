package controller

import (
	"fmt"

	"github.com/quern-io/quern/internal/observe/invariants"
)

// checkInvariants ends the process if a shard violates an invariant that is stated beside core's fields.
func (c *core) checkInvariants() {
	for shard, epoch := range c.serving {
		leased, confirmed := c.leaseUntil[shard] != 0, c.confirmed[shard]
		satisfied := !leased && !confirmed
		if epoch != 0 {
			satisfied = leased != confirmed && epoch >= c.firstEpoch[shard]
		}
		if !satisfied {
			invariants.Fail(fmt.Sprintf("controller: shard %d has the epoch %d, the first epoch %d and a lease until %v; confirmed: %t",
				shard, epoch, c.firstEpoch[shard], c.leaseUntil[shard], confirmed))
		}
	}
}
