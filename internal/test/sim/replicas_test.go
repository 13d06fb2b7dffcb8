package sim_test

import (
	"context"
	"fmt"

	"github.com/quern-io/quern/storage/replicated"
)

// replicasAgree succeeds if all replicas have applied the same entries, and raft's configuration is the one on
// disk at each. Replicas that have applied the same entries and still differ are a violation.
func (w *world) replicasAgree(ctx context.Context) error {
	var first replicated.Audit
	members := w.members()
	for i, m := range members {
		n := m.running()
		if n == nil {
			return fmt.Errorf("%s does not run", m.name)
		}
		a, err := n.Replica().Audit(ctx)
		if i == 0 {
			first = a
		}
		switch {
		case err != nil:
			return fmt.Errorf("%s: %w", m.name, err)
		case !a.Running.Equal(a.Stored):
			return fmt.Errorf("raft's configuration at %s is %+v, the one on disk is %+v", m.name, a.Running, a.Stored)
		case len(a.Stored.Outgoing) > 0 || len(a.Stored.Voters)+len(a.Stored.Learners) != len(members):
			return fmt.Errorf("the configuration at %s is %+v, for %d members", m.name, a.Stored, len(members))
		case a.Applied != first.Applied:
			return fmt.Errorf("%s has applied %d entries, %s %d", m.name, a.Applied, members[0].name, first.Applied)
		case a.Digest != first.Digest || !a.Stored.Equal(first.Stored):
			w.violate("the replicas of %s and %s differ after %d entries", m.name, members[0].name, a.Applied)
		}
	}
	return nil
}
