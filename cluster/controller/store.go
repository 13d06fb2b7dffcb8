package controller

import (
	"context"
	"log/slog"
	"time"

	"github.com/quern-io/quern/cluster"
)

// storeCheckEvery is how often this node checks whether its store is failing. The interval adds
// little to a failover, because the other nodes have to wait for the much longer lock-delay
// anyway.
const storeCheckEvery = 100 * time.Millisecond

// Filled tells the controller that this node's replica of the store has caught up, so that the
// node may accept shards. Filled measures the clock skew first.
func (ctl *Controller) Filled(ctx context.Context) {
	if ctl.cfg.Skew != nil {
		_, _ = ctl.measureSkew(ctx) // after a failure, watchSkew measures again
	}
	ctl.filling.Store(false)
	ctl.events.post(func(c *core) {
		c.status.filling = false
		c.status.announceAt = 0
		c.placement.reapply = true
		c.setState()
	})
}

// Answered reports whether the authority has responded recently.
func (ctl *Controller) Answered() bool {
	return !ctl.unanswered.Load() && ctl.cfg.Clock() <= time.Duration(ctl.lastAnswer.Load())+ctl.record.LockDelay
}

// othersCanTakeOver reports whether the authority is available, at least to the other members.
func (ctl *Controller) othersCanTakeOver() bool {
	return ctl.Answered() || (ctl.cfg.LeftBehind != nil && ctl.cfg.LeftBehind())
}

// leaveShards removes this node from the cluster, so that other nodes take over its shards.
func (ctl *Controller) leaveShards(ctx context.Context, session cluster.Session) {
	ctl.events.post(func(c *core) {
		c.releaseAll()
		if c.session == session {
			c.endSession()
		}
	})
	for again := (retryPause{}); ; {
		try, cancel := context.WithTimeout(ctx, callTimeout)
		err := ctl.cfg.Authority.Leave(try, session)
		cancel()
		ctl.noteCall("leave", err)
		if err == nil || !again.wait(ctx, ctl.jitter) {
			return
		}
	}
}

// awaitStore waits until the store accepts commits, because this node could not serve shards
// before then. awaitStore returns false if ctx is done.
func (ctl *Controller) awaitStore(ctx context.Context) bool {
	if ctl.cfg.Failing == nil || ctl.cfg.Failing() == nil || ctl.filling.Load() {
		return ctx.Err() == nil
	}
	check := time.NewTicker(storeCheckEvery)
	defer check.Stop()
	for ctl.cfg.Failing() != nil {
		select {
		case <-check.C:
		case <-ctx.Done():
			return false
		}
	}
	ctl.cfg.Logger.InfoContext(ctx, "the store accepts commits again", slog.String("node", ctl.cfg.Member.Name))
	return true
}
