package sim_test

import (
	"context"
	"fmt"

	"github.com/quern-io/quern/storage/replicated"
)

// audits returns an audit of each member's replica. The method fails if a replica's running
// Raft configuration differs from the configuration on the replica's disk, or if a membership
// change is incomplete.
func (w *world) audits(ctx context.Context) (map[string]replicated.Audit, error) {
	members, all := w.members(), make(map[string]replicated.Audit)
	for _, m := range members {
		n := m.running()
		if n == nil {
			return nil, fmt.Errorf("%s does not run", m.name)
		}
		a, err := n.Replica().Audit(ctx)
		switch {
		case err != nil:
			return nil, fmt.Errorf("%s: %w", m.name, err)
		case !a.Running.Equal(a.Stored):
			return nil, fmt.Errorf("raft's configuration at %s is %+v, the one on disk is %+v", m.name, a.Running, a.Stored)
		case len(a.Stored.Outgoing) > 0 || len(a.Stored.Voters)+len(a.Stored.Learners) != len(members):
			return nil, fmt.Errorf("the configuration at %s is %+v, for %d members", m.name, a.Stored, len(members))
		}
		all[m.name] = a
	}
	return all, nil
}

// checkReplicasFollow checks that every replica reaches the index that the most advanced replica
// has applied now. The cluster does not have to be idle.
func (w *world) checkReplicasFollow() bool {
	var target uint64
	return w.servers != nil || w.eventually("every replica has caught up", func(ctx context.Context) error {
		all, err := w.audits(ctx)
		if target == 0 {
			for _, a := range all {
				target = max(target, a.Applied)
			}
		}
		for name, a := range all {
			if a.Applied < target {
				return fmt.Errorf("%s has applied %d of %d entries", name, a.Applied, target)
			}
		}
		return err
	})
}

// checkReplicasEqual checks that the replicas of an idle cluster have the same content.
func (w *world) checkReplicasEqual() bool {
	first := w.members()[0].name
	return w.servers != nil || w.eventually("all replicas have applied the same entries", func(ctx context.Context) error {
		all, err := w.audits(ctx)
		for name, a := range all {
			switch want := all[first]; {
			case a.Applied != want.Applied:
				return fmt.Errorf("%s has applied %d entries, %s %d", name, a.Applied, first, want.Applied)
			case a.Digest != want.Digest || !a.Stored.Equal(want.Stored):
				w.violate("the replicas of %s and %s differ after %d entries", name, first, a.Applied)
			}
		}
		return err
	})
}

// logReplicas logs the leader's view of how far each replica lags.
func (w *world) logReplicas() {
	for _, m := range w.members() {
		if n := m.running(); n != nil && m.leads() {
			w.log.Info("the leader's view", "leader", m.name, "members", fmt.Sprintf("%+v", n.Replica().Members()))
		}
	}
}
