package controller

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/sys/wake"
)

const (
	// The clock skew is measured every skewEvery, or every skewRetry while the skew is too large.
	skewEvery = 10 * time.Second
	skewRetry = 2 * time.Second
	// skewTimeout bounds one measurement.
	skewTimeout = 2 * time.Second
	// skewFailures is the number of failed measurements in a row that are reported as a problem.
	skewFailures = 3
	// announceRetry is the pause after a failed announcement.
	announceRetry = 250 * time.Millisecond
)

// nodeStatus holds the requested state, the announced state and the clock skew.
type nodeStatus struct {
	// requested is the state that was requested. The initial value is Ready.
	requested cluster.State
	// The field "announced" is the state that the other members see. The field "announcing" is set
	// while a call is changing that state, and announceAt is when to retry.
	announced  cluster.State
	announcing bool
	announceAt time.Duration
	waiting    []chan struct{}
	patience   patience
	// A failed announcement can still take effect, even after a later one. From then on, mayBeLate is set, and inDoubt
	// is set whenever the others may see another state than the one that was announced.
	mayBeLate, inDoubt bool
	// The field "order" is the operator's order for this node. The field "lost" is set if the
	// authority has lost the order, which must then be written again. putDue is set while that
	// write is due, and the field "putting" is set while the write is in progress.
	order                 cluster.Order
	lost, putDue, putting bool

	skew   time.Duration
	skewed bool
	// unmeasured is set until the skew has been measured once, unless there is no way to measure it.
	unmeasured bool
	// The field "incompatible" is set if the cluster record is incompatible with this node. The
	// field "filling" is set while this node's replica of the store is catching up.
	incompatible, filling bool
	// aside is set while health.aside is.
	aside bool
}

// unfit reports whether something keeps this node from acquiring shards.
func (m *nodeStatus) unfit() bool { return m.skewed || m.unmeasured || m.incompatible || m.filling }

// state returns the state to announce. A node with too much or unknown clock skew, an incompatible
// cluster record or an incomplete replica must not get new shards, so such a node announces that it is
// cordoned or still joining. A node that has stepped aside announces that it is joining, because the leaders
// of all releases give the shards of such a node to others.
func (m *nodeStatus) state() cluster.State {
	switch {
	case m.aside && m.requested != cluster.Draining:
		return cluster.Joining
	case m.requested != cluster.Ready || !m.unfit():
		return m.requested
	case m.announced == cluster.Joining:
		return cluster.Joining
	default:
		return cluster.Cordoned
	}
}

func (c *core) setRequested(state cluster.State, done chan struct{}) {
	c.status.requested, c.status.announceAt = state, 0
	c.status.waiting = append(c.status.waiting, done)
	c.setState()
}

// readOrder applies the operator's order for this node. If the authority was wiped, readOrder
// schedules the order to be written again.
func (c *core) readOrder(t *cluster.Table) {
	m, self := &c.status, &c.ctl.cfg.Member
	o := t.Orders[self.Name]
	switch {
	case t.Record == nil:
		m.lost = m.order != cluster.Order{}
		return
	case m.lost && o == cluster.Order{}:
		m.putDue = true
		return
	case o == m.order:
		m.lost = false
		return
	}
	m.lost, m.order = false, o
	if c.moves.leaving != nil {
		return
	}
	switch {
	case o.Drains == self.Incarnation:
		m.requested = cluster.Draining
	case o.Cordoned:
		m.requested = cluster.Cordoned
	default:
		m.requested = cluster.Ready
	}
	m.announceAt = 0
	c.setState()
}

// putOrder writes this node's order again. The next table shows whether the write succeeded.
func (c *core) putOrder(ctx context.Context) {
	if !c.status.putDue || c.status.putting {
		return
	}
	c.status.putDue, c.status.putting = false, true
	ctl, o := c.ctl, c.status.order
	ctl.running.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		err := ctl.cfg.Authority.PutOrder(ctx, ctl.cfg.Member.Name, o)
		cancel()
		ctl.noteCall("order", err)
		ctl.events.post(func(c *core) {
			c.status.putting = false
			c.rereadTable()
		})
	})
}

// cordonedAtStart reads whether this node is cordoned, before the node joins. If the read fails,
// the next table provides the order.
func (ctl *Controller) cordonedAtStart(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	t, err := ctl.cfg.Authority.Table(ctx, cluster.Watch{})
	ctl.noteCall("table", err)
	if err != nil {
		return false
	}
	ctl.events.post(func(c *core) { c.readOrder(&t) })
	return t.Orders[ctl.cfg.Member.Name].Cordoned
}

// setState updates this node's own view of its state. The other members see the new state only
// after the announce method has published that state.
func (c *core) setState() {
	state := c.status.state()
	if c.ctl.state.Swap(state) == state {
		return
	}
	c.ctl.cfg.Logger.Info("node state changed", slog.String("node", c.ctl.cfg.Member.Name), slog.String("state", string(state)))
	c.dirty = true
	c.placement.reapply, c.placement.recompute = true, true
	c.moves.pending = true
}

// announce publishes this node's state if that state differs from the one last announced.
func (c *core) announce(ctx context.Context) {
	m, state := &c.status, c.status.state()
	switch {
	case m.announced == state && !m.inDoubt && !m.announcing:
		m.announceAt = never
		for _, done := range m.waiting {
			close(done)
		}
		m.waiting = nil
		return
	case m.announcing || c.session == "":
		m.announceAt = never
		return
	case c.now() < m.announceAt && m.announceAt != never:
		return
	}
	m.announcing, m.announceAt = true, never
	m.inDoubt = false
	ctl, session, timeout := c.ctl, c.session, m.patience.timeout()
	ctl.running.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		err := ctl.cfg.Authority.Announce(ctx, session, state)
		cancel()
		ctl.noteCall("announce", err)
		ctl.events.post(func(c *core) { c.announceDone(session, state, err) })
	})
}

func (c *core) announceDone(session cluster.Session, state cluster.State, err error) {
	c.status.announcing, c.status.announceAt = false, 0
	c.status.patience.note(err)
	switch {
	case session != c.session:
	case err != nil:
		c.status.announceAt = c.now() + announceRetry
		c.status.mayBeLate, c.status.inDoubt = true, true
		c.ctl.cfg.Logger.Warn("announcing the node's state failed; retrying", slog.Any("err", err))
	default:
		c.status.announced, c.placement.recompute = state, true
	}
}

// checkAnnounced compares this node's entry in a list of members with the state that it has announced.
func (c *core) checkAnnounced(members []cluster.Member) {
	m := &c.status
	isWrong := func(one cluster.Member) bool {
		return one.Incarnation == c.ctl.cfg.Member.Incarnation && one.State != m.announced
	}
	m.inDoubt = m.inDoubt || (m.mayBeLate && slices.ContainsFunc(members, isWrong))
}

// skewedAtStart reports whether the clock skew is too large or unknown, before this node joins.
func (ctl *Controller) skewedAtStart(ctx context.Context) (skewed bool) {
	if ctl.cfg.Skew == nil || ctl.cfg.Filling { // if the replica is still catching up, Filled measures the skew later
		return false
	}
	skew, err := ctl.measureSkew(ctx)
	return err != nil || skew.Abs() > MaxSkew
}

// watchSkew measures the clock skew periodically until ctx is done.
func (ctl *Controller) watchSkew(ctx context.Context) {
	const unmeasured = "clock not measured"
	failures := 0
	for next := skewRetry; wake.After(next, ctx.Done()); {
		next = skewEvery
		skew, err := ctl.measureSkew(ctx)
		if err != nil || skew.Abs() > MaxSkew {
			next = skewRetry
		}
		if err == nil {
			if failures >= skewFailures {
				ctl.cfg.Logger.InfoContext(ctx, "measured this node's clock skew", problem.Solved(unmeasured))
			}
			failures = 0
			continue
		}
		if ctl.cfg.Failing != nil && ctl.cfg.Failing() != nil { // the replica reports the cause, such as a copy in progress
			continue
		}
		failures++
		if failures == skewFailures && ctx.Err() == nil {
			ctl.cfg.Logger.WarnContext(ctx, "cannot measure this node's clock skew", slog.Any("err", err),
				problem.ClockUnmeasured.Until(unmeasured))
		}
	}
}

// measureSkew measures the clock's skew, and reports it to the loop.
func (ctl *Controller) measureSkew(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, skewTimeout)
	defer cancel()
	skew, err := ctl.cfg.Skew(ctx)
	if err != nil {
		ctl.cfg.Logger.DebugContext(ctx, "measuring this node's clock skew failed", slog.Any("err", err))
		return 0, err
	}
	ctl.events.post(func(c *core) { c.applySkew(skew) })
	return skew, nil
}

func (c *core) applySkew(skew time.Duration) {
	m, skewed := &c.status, skew.Abs() > MaxSkew
	c.dirty = c.dirty || m.skew.Round(time.Second) != skew.Round(time.Second)
	m.skew = skew
	if m.unmeasured {
		m.unmeasured = false
		m.announceAt = 0
		c.placement.reapply = true
		defer c.setState()
	}
	if skewed == m.skewed {
		return
	}
	m.skewed, m.announceAt = skewed, 0
	c.dirty, c.placement.reapply = true, true
	if skewed {
		c.ctl.cfg.Logger.Error("clock skew is too large; this node is not accepting shards", slog.String("node", c.ctl.cfg.Member.Name), slog.Duration("skew", skew))
	} else {
		c.ctl.cfg.Logger.Info("clock skew is within the limit again", slog.String("node", c.ctl.cfg.Member.Name), slog.Duration("skew", skew))
	}
	c.setState()
}
