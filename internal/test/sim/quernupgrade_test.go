package sim_test

import (
	"context"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/node"
)

// In a plan with quernUpgrade, the cluster begins with the previous release of Quern, and each restart upgrades a node.

// features returns the process's Environment.Features.
func (p *process) features() cluster.Features {
	if p.runsPreviousRelease() {
		return node.Baseline
	}
	return ""
}

func (p *process) runsPreviousRelease() bool {
	return p.world.uses(quernUpgrade) && p.founder && p.life == 1
}

// PutRecord checks that no node ends the way back while a member, running or stopped, is not upgraded.
func (a authority) PutRecord(ctx context.Context, s cluster.Session, r cluster.Record) error {
	w := a.world
	if w.uses(quernUpgrade) && r.Features.Has(node.Release) {
		w.take(completedUpgrade)
		for _, m := range w.members() {
			if p := m.last(); p != nil && p.runsPreviousRelease() && !w.wiped.Load() {
				w.violate("the cluster records its new release before %s has run it", m.name)
			}
		}
	}
	return a.Client.PutRecord(ctx, s, r)
}
