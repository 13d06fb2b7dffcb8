package sim_test

import (
	"context"
	"fmt"

	"github.com/quern-io/quern/storage/replicated"
)

// audits returns those of all members' replicas. It fails while raft's configuration at one of them is not the one
// on its disk, or is not final.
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

// checkReplicasFollow checks that every replica gets as far as the foremost one is now. The cluster need not be idle.
func (w *world) checkReplicasFollow() bool {
	var target uint64
	return w.eventually("every replica has caught up", func(ctx context.Context) error {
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
	return w.eventually("all replicas have applied the same entries", func(ctx context.Context) error {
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

// logReplicas logs how far each replica is behind, as far as the leader knows.
func (w *world) logReplicas() {
	for _, m := range w.members() {
		if n := m.running(); n != nil && m.leads() {
			w.log.Info("the leader's view", "leader", m.name, "members", fmt.Sprintf("%+v", n.Replica().Members()))
		}
	}
}
