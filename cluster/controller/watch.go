package controller

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/lease"
)

const (
	// maxWait is how long a read waits for a change if the node is not waiting for a free lock.
	maxWait = 10 * time.Second
	// minBackoff and maxBackoff bound the pause after a failed call.
	minBackoff = 50 * time.Millisecond
	maxBackoff = time.Second
)

// backoff is a pause that doubles each time.
type backoff struct{ next time.Duration }

// wait pauses. It returns false if ctx has ended.
func (p *backoff) wait(ctx context.Context) bool { return p.waitOr(ctx, nil) }

// waitOr is like wait, but returns early if the given channel is signaled. The channel may be nil.
func (p *backoff) waitOr(ctx context.Context, now <-chan struct{}) bool {
	p.next = min(max(2*p.next, minBackoff), maxBackoff)
	timer := time.NewTimer(p.next)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-now:
		return true
	case <-ctx.Done():
		return false
	}
}

// watchTable reads the table repeatedly until ctx is done. setTableWait determines how long each
// read may block.
func (ctl *Controller) watchTable(ctx context.Context) {
	var (
		index uint64
		again backoff
	)
	for ctx.Err() == nil {
		w := cluster.Watch{Index: index, Wait: time.Duration(ctl.tableWait.Load())}
		read, cancel := context.WithTimeout(ctx, w.Wait+w.Wait/16+attemptTimeout)
		stop := ctl.cancelOn(read, cancel, ctl.rereadTableNow)
		t, err := ctl.cfg.Authority.Table(read, w)
		cut := stop()
		cancel()
		switch {
		case err == nil:
			ctl.noteCall("table", nil)
			index, again = t.Index, backoff{}
			ctl.events.post(func(c *core) { c.readTable(t) })
		case cut && ctx.Err() == nil:
			// Read without an index, because only such a read is certain to reveal whether the
			// authority has lost data in the meantime.
			index = 0
		default:
			ctl.noteCall("table", err)
			index = 0
			ctl.events.post(func(c *core) { c.tableFailed("table", err) })
			again.waitOr(ctx, ctl.rereadTableNow)
		}
	}
}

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

// rereadTable makes the watch read the table immediately, without an index.
func (c *core) rereadTable() { signal(c.ctl.rereadTableNow) }

// setTableWait sets how long a read of the table may block. While the lease machine is waiting for
// a free lock, the machine needs two reads per lock-delay.
func (c *core) setTableWait() {
	wait := maxWait
	if c.anyUnserved() {
		wait = c.delay() * 2 / 5
	}
	if was := time.Duration(c.ctl.tableWait.Swap(int64(wait))); wait < was {
		c.rereadTable()
	}
}

// anyUnserved reports whether any shard's lock is free, or a shard that is assigned to this node
// is not being served under a lease.
func (c *core) anyUnserved() bool {
	if len(c.table.Locks) < len(c.want) {
		return true
	}
	for i := range c.table.Locks {
		if c.table.Locks[i].Holder == "" {
			return true
		}
	}
	for shard, want := range c.want {
		if want && (c.serving[shard] == 0 || c.confirmed[shard]) {
			return true
		}
	}
	return false
}

// readTable applies a table.
func (c *core) readTable(t cluster.Table) {
	if t.IndexReset {
		c.placement.resetMissing(c)
	}
	c.dirty = c.dirty || !c.haveTable || !maps.Equal(c.table.Replicas, t.Replicas)
	c.haveTable, c.table = true, t
	c.ctl.epochs.noteLocks(t.Locks)
	c.readRecord(t.Record)
	locks := make([]lease.Lock, c.ctl.record.Shards)
	for _, l := range t.Locks {
		if int(l.Shard) < len(locks) {
			locks[l.Shard] = lease.Lock{Index: l.Index, Session: string(l.Holder), Value: leaseValue(l.Value)}
		}
	}
	c.do(c.m.Read(c.now(), lease.Reading{Index: t.Index, Locks: locks}))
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
// again. If the record is incompatible, this node cannot own shards.
func (c *core) readRecord(r *cluster.Record) {
	var wrong error
	switch r {
	case nil:
		c.placement.resetMissing(c)
		c.do(c.m.Cluster(c.now(), "", c.record.Base))
		c.placement.establish = true
	default:
		own := c.record
		own.ClusterID, own.Protocol = c.ctl.cfg.Record.ClusterID, c.ctl.cfg.Record.Protocol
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
	if lacking := c.record.Admit(c.ctl.cfg.Member.Features); lacking != nil {
		wrong = lacking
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
	c.recordErr, c.dirty, c.placement.reapply = wrong, true, true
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
		again backoff
	)
	for ctx.Err() == nil {
		read, cancel := context.WithTimeout(ctx, maxWait+maxWait/16+attemptTimeout)
		stop := ctl.cancelOn(read, cancel, ctl.rereadMembersNow)
		m, err := ctl.cfg.Authority.Members(read, cluster.Watch{Index: index, Wait: maxWait})
		cut := stop()
		cancel()
		switch {
		case err == nil:
			ctl.noteCall("members", nil)
			index, again = m.Index, backoff{}
			ctl.events.post(func(c *core) { c.readMembers(m) })
		case cut && ctx.Err() == nil:
			index = 0
		default:
			ctl.noteCall("members", err)
			index = 0
			again.waitOr(ctx, ctl.rereadMembersNow)
		}
	}
}

func (c *core) readMembers(m cluster.Members) {
	if m.IndexReset {
		c.placement.resetMissing(c)
	}
	m.List = supersede(m.List, c.ctl.self())
	c.members, c.dirty = m, true
	c.placement.recompute, c.moves.pending = true, true
	c.placement.missing.remember(m.List, c.now())
}

// keepSession renews the member's health check and session until ctx is done, and rejoins if the
// session is lost. While the store is failing, this node stays out of the cluster. If the node
// lacks a recorded feature, it leaves permanently, so that it holds neither locks nor leadership.
func (ctl *Controller) keepSession(ctx context.Context, session cluster.Session) {
	ticker := time.NewTicker(ctl.cfg.CheckTTL / 3)
	defer ticker.Stop()
	for {
		why := ctl.keepAlive(ctx, session, ticker.C)
		if why == nil {
			return
		}
		lost := session // copied, because the variable may have changed by the time the loop runs the event
		switch {
		case errors.Is(why, cluster.ErrSessionLost):
			ctl.events.post(func(c *core) { c.sessionLost(lost) })
		case errors.Is(why, cluster.ErrRecord):
			ctl.leaveShards(ctx, lost)
			return
		default:
			ctl.cfg.Logger.ErrorContext(ctx, "this node cannot commit to the store; releasing its shards to other nodes",
				slog.String("node", ctl.cfg.Member.Name), slog.Any("err", why))
			ctl.leaveShards(ctx, lost)
		}
		if !ctl.awaitStore(ctx) {
			return
		}
		var again backoff
		for {
			next, err := ctl.join(ctx)
			if err == nil {
				session = next
				break
			}
			ctl.cfg.Logger.WarnContext(ctx, "rejoining the cluster failed", slog.Any("err", err))
			if !again.wait(ctx) {
				return
			}
		}
	}
}

// keepAlive keeps renewing the session. It returns cluster.ErrSessionLost if the session is lost,
// the store's error if the store is failing, cluster.ErrRecord if this node lacks a feature, and
// nil when ctx is done.
func (ctl *Controller) keepAlive(ctx context.Context, session cluster.Session, due <-chan time.Time) error {
	var check <-chan time.Time
	if ctl.cfg.Failing != nil {
		ticker := time.NewTicker(storeCheckEvery)
		defer ticker.Stop()
		check = ticker.C
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-check:
			if why := ctl.cfg.Failing(); why != nil && !ctl.filling.Load() && ctl.answered() {
				return why
			}
		case gone := <-ctl.lostSessions:
			if gone == session {
				return cluster.ErrSessionLost
			}
		case <-due:
			if err := ctl.View().Record.Admit(ctl.cfg.Member.Features); err != nil {
				return err
			}
			attempt, cancel := context.WithTimeout(ctx, ctl.cfg.CheckTTL/3)
			err := ctl.cfg.Authority.KeepAlive(attempt, session)
			cancel()
			ctl.noteCall("keep_alive", err)
			if errors.Is(err, cluster.ErrSessionLost) {
				return cluster.ErrSessionLost
			}
		}
	}
}

// join registers this node and passes its new session to the loop.
func (ctl *Controller) join(ctx context.Context) (cluster.Session, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	self := ctl.self()
	session, err := ctl.cfg.Authority.Join(ctx, self, ctl.record.LockDelay)
	ctl.noteCall("join", err)
	if err != nil {
		return "", err
	}
	ctl.mu.Lock()
	ctl.session = session
	ctl.mu.Unlock()
	ctl.events.post(func(c *core) { c.sessionBegan(session, self.State) })
	return session, nil
}

// sessionFoundLost is called when a response shows that a session has been lost. It ends the
// session, and makes keepSession open a new session.
func (c *core) sessionFoundLost(s cluster.Session) {
	if s == "" || s != c.session {
		return
	}
	select {
	case <-c.ctl.lostSessions: // discard an earlier session that keepSession has not received yet
	default:
	}
	c.ctl.lostSessions <- s // does not block, because only the loop sends
	c.sessionLost(s)
}

func (c *core) sessionLost(s cluster.Session) {
	if s == "" || s != c.session {
		return
	}
	c.ctl.cfg.Logger.Warn("Consul session lost; rejoining", slog.String("session", string(s)))
	c.endSession()
}

// endSession makes the loop continue without a session.
func (c *core) endSession() {
	c.session = ""
	c.placement.resetMissing(c)
	c.do(c.m.SessionLost(c.now()))
	c.rereadTable()
}

func (c *core) sessionBegan(s cluster.Session, announced cluster.State) {
	c.session, c.status.announced, c.dirty = s, announced, true
	c.placement.resetMissing(c)
	c.rereadTable() // an authority that can open sessions can serve reads too
	signal(c.ctl.rereadMembersNow)
	if c.recordErr == nil {
		c.do(c.m.SessionBegan(c.now(), string(s)))
	}
}
