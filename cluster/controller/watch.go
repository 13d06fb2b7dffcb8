package controller

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/lease"
	"github.com/quern-io/quern/internal/sys/wake"
)

// maxWait is how long a read waits for a change if the node is not waiting for a free lock.
const maxWait = 10 * time.Second

// cancelOn cancels a read when the given channel is signaled. The returned function stops waiting
// for the signal, and reports whether the read was canceled.
func (ctl *Controller) cancelOn(ctx context.Context, cancel context.CancelFunc, now <-chan struct{}) (stop func() bool) {
	cut, done := make(chan bool, 1), make(chan struct{})
	ctl.running.Go(func() {
		select {
		case <-now:
			cancel()
			cut <- true
		case <-done:
			cut <- false
		case <-ctx.Done():
			cut <- false
		}
	})
	return func() bool {
		close(done)
		return <-cut
	}
}

// readTable applies a table or an excerpt.
func (c *core) readTable(r reading) {
	t := r.Table
	c.dropOutdated(&t)
	if t.IndexReset {
		c.placement.resetMissing(c)
	}
	c.dirty = c.dirty || !c.haveTable || !maps.Equal(c.table.Replicas, t.Replicas)
	c.ctl.epochs.noteLocks(t.Locks)
	omitted := r.omitted(c.ctl.record.Shards)
	t.Locks = mergeLocks(c.table.Locks, t.Locks, omitted)
	c.haveTable = true
	c.table = t
	c.tableApplied = true
	c.placement.campaignUnsure = false
	c.health.locking.read(&c.table)
	c.challenged = t.Challenge.Member == c.ctl.cfg.Member.Incarnation
	c.readRecord(t.Record)
	locks := make([]lease.Lock, c.ctl.record.Shards)
	for _, l := range r.Locks {
		if int(l.Shard) < len(locks) {
			locks[l.Shard] = lease.Lock{Index: l.Index, Session: string(l.Holder), Value: leaseValue(l.Value)}
		}
	}
	c.do(c.m.Read(c.now(), lease.Reading{Index: t.Index, Reset: t.IndexReset, Locks: locks, Omitted: omitted}))
	for shard := range c.routes {
		if c.serving[shard] == 0 {
			c.setRoute(uint32(shard), c.lockOwner(uint32(shard)))
			c.forget(uint32(shard))
		}
	}
	c.placement.read(c, t.Placement)
	c.placement.recompute = c.placement.recompute || c.anyAbandoned()
	c.readOrder(&t)
}

// lockOwner returns the owner, according to the table, of a shard that this node does not serve.
// With Config.Witness, a node that has lost its lock may still be serving, so that node remains
// the owner until the lock is acquired again.
func (c *core) lockOwner(shard uint32) Route {
	l, _ := c.table.Lock(shard)
	switch free := l.Holder == ""; {
	case free && (!c.ctl.cfg.Witness || l.Value.Clean != cluster.CleanRelease{}):
		return Route{}
	case free && l.Value.Epoch == 0: // the authority has lost the lock's value
		return c.routes[shard]
	case l.Value.Owner == c.ctl.cfg.Member.Incarnation:
		return Route{}
	default:
		return Route{l.Value.Owner, l.Value.Epoch}
	}
}

// readRecord applies the cluster record. If the record is missing, this node writes the record
// again. If the record is incompatible, this node cannot own shards. If it names another store, or a
// feature that this node lacks, the node leaves the cluster for good.
func (c *core) readRecord(r *cluster.Record) {
	if c.ctl.expelled.Load() {
		return
	}
	var wrong, final error
	switch r {
	case nil:
		c.placement.resetMissing(c)
		c.do(c.m.Cluster(c.now(), "", c.record.Base))
		c.placement.establish = true
	default:
		own := c.ownRecord()
		final = r.FitStore(own)
		if final != nil {
			close(c.ctl.storeReplaced)
		}
		if wrong = r.Fit(own); wrong == nil && r.LockDelay != own.LockDelay {
			wrong = errDelay(own.LockDelay, r.LockDelay)
		}
		if wrong == nil {
			c.placement.establish = false
			c.record = *r
			c.record.Features = own.Features
			c.learnFeatures(r.Features)
			c.do(c.m.Cluster(c.now(), recordID(r), r.Base))
		}
	}
	if final = cmp.Or(final, c.record.Admit(c.ctl.cfg.Member.Features)); final != nil {
		wrong = cmp.Or(wrong, final)
		c.ctl.expelled.Store(true)
		c.releaseAll() // This call also stops the shards that are served without leases.
	}
	c.setRecordErr(wrong)
}

// setRecordErr records why this node cannot own shards. A nil error means that the node can own
// shards again.
func (c *core) setRecordErr(wrong error) {
	if (wrong == nil) == (c.recordErr == nil) {
		return
	}
	c.recordErr = wrong
	c.dirty = true
	c.placement.reapply = true
	c.status.incompatible, c.status.announceAt = wrong != nil, 0
	c.setState()
	if wrong != nil {
		c.ctl.cfg.Logger.Error("the cluster's record is incompatible; this node cannot own shards", slog.Any("err", wrong))
		c.do(c.m.SessionLost(c.now()))
		return
	}
	c.ctl.cfg.Logger.Info("the cluster's record is compatible again")
	c.do(c.m.SessionBegan(c.now(), string(c.session)))
}

func (c *core) tableFailed(call string, err error) {
	if errors.Is(err, cluster.ErrRecord) {
		c.setRecordErr(err)
	}
	c.ctl.cfg.Logger.Debug("reading from Consul failed", slog.String("call", call), slog.Any("err", err))
}

// watchMembers reads the members repeatedly until ctx is done.
func (ctl *Controller) watchMembers(ctx context.Context) {
	var (
		index uint64
		again retryPause
	)
	for ctx.Err() == nil {
		read, cancel := context.WithTimeout(ctx, maxWait+maxWait/16+callTimeout)
		stop := ctl.cancelOn(read, cancel, ctl.rereadMembersNow)
		m, err := ctl.cfg.Authority.Members(read, cluster.Watch{Index: index, Wait: maxWait})
		cut := stop()
		cancel()
		switch {
		case err == nil:
			ctl.noteCall("members", nil)
			index, again = m.Index, retryPause{}
			ctl.events.post(func(c *core) { c.readMembers(m) })
			if !ctl.leads.Load() {
				wake.After(ctl.readPause(), ctx.Done())
			}
		case cut && ctx.Err() == nil:
			index = 0
		default:
			ctl.noteCall("members", err)
			index = 0
			again.waitOr(ctx, ctl.jitter, ctl.rereadMembersNow)
		}
	}
}

func (c *core) readMembers(m cluster.Members) {
	if m.IndexReset {
		c.placement.resetMissing(c)
	}
	c.latest = make(map[string]cluster.Member, len(m.List))
	for _, process := range m.List {
		c.latest[process.Name] = process
	}
	c.checkAnnounced(m.List)
	m.List = supersede(m.List, c.ctl.self())
	c.members, c.dirty = m, true
	c.placement.recompute, c.moves.pending = true, true
	c.rememberMembers()
	c.measureCluster()
}
