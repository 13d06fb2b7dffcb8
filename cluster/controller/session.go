package controller

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/wake"
)

// keepSession renews the member's health check and session until ctx is done, and rejoins if the
// session is lost. While the store is failing, this node stays out of the cluster. If the node
// is expelled, it leaves permanently, so that it holds neither locks nor leadership.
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
		case errors.Is(why, errStuck):
			ctl.cfg.Logger.ErrorContext(ctx, "this node cannot hand over its shards; ending its session", slog.String("node", ctl.cfg.Member.Name))
			ctl.leaveShards(ctx, lost)
		default:
			ctl.cfg.Logger.ErrorContext(ctx, "this node cannot commit to the store; releasing its shards to other nodes",
				slog.String("node", ctl.cfg.Member.Name), slog.Any("err", why))
			ctl.leaveShards(ctx, lost)
		}
		// If the authority was overloaded, all nodes have lost their sessions at the same moment.
		if !ctl.awaitStore(ctx) || !wake.After(ctl.readPause(), ctx.Done()) {
			return
		}
		var again joinBackoff
		for {
			next, err := ctl.join(ctx, again.timeout())
			if err == nil {
				session = next
				break
			}
			ctl.cfg.Logger.WarnContext(ctx, "rejoining the cluster failed", slog.Any("err", err))
			if !again.after(ctx, ctl, err) {
				return
			}
		}
	}
}

// keepAlive keeps renewing the session. It returns cluster.ErrSessionLost if the session is lost,
// the store's error if the store is failing, cluster.ErrRecord if this node is expelled, errStuck if
// it cannot hand over its shards, and nil when ctx is done.
func (ctl *Controller) keepAlive(ctx context.Context, session cluster.Session, due <-chan time.Time) error {
	var check <-chan time.Time
	if ctl.cfg.Failing != nil {
		ticker := time.NewTicker(storeCheckEvery)
		defer ticker.Stop()
		check = ticker.C
	}
	timeout := ctl.cfg.CheckTTL / 3
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-check:
		case gone := <-ctl.lostSessions:
			if gone == session {
				return cluster.ErrSessionLost
			}
		case <-due:
			if ctl.expelled.Load() {
				return cluster.ErrRecord
			}
			if ctl.stuck.Swap(false) {
				return errStuck
			}
			try, cancel := context.WithTimeout(ctx, timeout)
			err := ctl.cfg.Authority.KeepAlive(try, session)
			timeout = ctl.keepAliveTimeout(timeout, try.Err() != nil && !errors.Is(err, cluster.ErrOnlyChecked))
			cancel()
			ctl.noteCall("keep_alive", err)
			if errors.Is(err, cluster.ErrSessionLost) {
				return cluster.ErrSessionLost
			}
		}
		// This also follows each renewal, because while those time out, the next one is always due.
		if ctl.cfg.Failing != nil && ctx.Err() == nil {
			if why := ctl.cfg.Failing(); why != nil && !ctl.filling.Load() && ctl.othersCanTakeOver() {
				return why
			}
		}
	}
}

// join registers this node and passes its new session to the loop.
func (ctl *Controller) join(ctx context.Context, timeout time.Duration) (cluster.Session, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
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
	c.health.stuckSince = 0
	c.health.sessionlessAt = c.now()
	c.ctl.stuck.Store(false)
	c.placement.resetMissing(c)
	c.do(c.m.SessionLost(c.now()))
	c.rereadTable()
}

func (c *core) sessionBegan(s cluster.Session, announced cluster.State) {
	c.session = s
	c.status.announced, c.status.inDoubt = announced, false
	c.dirty = true
	c.placement.resetMissing(c)
	c.rereadTable() // an authority that can open sessions can serve reads too
	wake.Signal(c.ctl.rereadMembersNow)
	if c.recordErr == nil {
		c.do(c.m.SessionBegan(c.now(), string(s)))
	}
}
