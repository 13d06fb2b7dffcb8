package controller

import (
	"context"
	"log/slog"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/wire"
)

// This file decides which copy of a store a cluster uses after a restore; see doc.go.

// replaceWithin is how long a starting node may replace a record that a running node has rewritten.
const replaceWithin = time.Hour

// StoreReplaced returns a channel that is closed when this node leaves the cluster for good, because the
// cluster record names another store or another copy of this node's store.
func (ctl *Controller) StoreReplaced() <-chan struct{} { return ctl.storeReplaced }

// outdates reports whether a node's store is a copy of the store in r, and was restored later.
func outdates(own, r cluster.Record) bool {
	return own.Restored > r.Restored && own.Format == r.Format && own.Shards == r.Shards &&
		wire.SameLineage(own.ClusterID[:], r.ClusterID[:]) && r.FitStore(own) != nil
}

// mayReplace reports whether a starting node may replace r. The node's store may be a copy for testing,
// so the operator must have asked for the change by deleting the cluster's keys. The exception is a
// loaded dump, which keeps the founders, and whose procedure keeps the keys.
func mayReplace(own, r cluster.Record, now time.Time) bool {
	deleted := now.Sub(time.UnixMilli(r.Rewritten)) < replaceWithin
	return outdates(own, r) && (deleted || own.Founders == r.Founders)
}

// replaceRecord gives the cluster to the store of a starting node, if mayReplace allows it. The
// cluster keeps its other settings. The caller must read the record afterwards.
func replaceRecord(ctx context.Context, a cluster.Authority, own cluster.Record, log *slog.Logger) error {
	if own.Restored == 0 {
		return nil
	}
	t, err := a.Table(ctx, cluster.Watch{})
	if err != nil || t.Record == nil || !mayReplace(own, *t.Record, time.Now()) {
		return err
	}
	next := *t.Record
	next.ClusterID = own.ClusterID
	next.Store = own.Store
	next.Founders = own.Founders
	next.Restored, next.Rewritten = own.Restored, 0
	if err := next.Fit(own); err != nil {
		return err
	}
	log.WarnContext(ctx, "switching the cluster to this node's restored store; nodes that use the earlier store will stop serving")
	_, err = a.Establish(ctx, next)
	return err
}

// ownRecord returns the record that this running node expects the authority to have.
func (c *core) ownRecord() cluster.Record {
	own, cfg := c.record, &c.ctl.cfg.Record
	own.ClusterID = cfg.ClusterID
	own.Protocol = cfg.Protocol
	own.Restored = cfg.Restored
	return own
}

// dropOutdated removes from a table what belongs to earlier copies of this node's store. This node
// then replaces an outdated record as it would write a missing one.
func (c *core) dropOutdated(t *cluster.Table) {
	c.placement.outdated = 0
	if r, own := t.Record, c.ownRecord(); r != nil && outdates(own, *r) {
		c.placement.outdated, t.Record = r.Index, nil
	}
	all, founder := t.Replicas, c.record.Founders[0]
	t.Replicas = nil
	for name, r := range all {
		if r.Founder == founder || r.Founder == 0 || founder == 0 {
			t.AddReplica(name, r)
		}
	}
}
