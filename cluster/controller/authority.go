package controller

import (
	"context"
	"errors"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/wake"
)

// noteLeader tracks whether the authority has a leader. A blocking read may hang on a server that
// is no longer the leader. So if a call succeeds after an earlier call got no response, noteLeader
// restarts the watches on the table and on the members.
func (ctl *Controller) noteLeader(call string, err error) {
	switch call {
	case "join", "keep_alive", "announce":
		return // the local agent can respond to these calls without a leader
	}
	switch {
	case errors.Is(err, cluster.ErrUnreachable), errors.Is(err, context.DeadlineExceeded):
		if !ctl.unanswered.Swap(true) {
			wake.Signal(ctl.rereadMembersNow) // this read succeeds as soon as there is a leader again
		}
	case err == nil && ctl.unanswered.Swap(false):
		wake.Signal(ctl.rereadTableNow)
		wake.Signal(ctl.rereadMembersNow)
	}
}

// pollLeader calls the authority's leader while this node has no shards, until ctx is done. Other nodes notice an
// election when they renew their leases.
func (ctl *Controller) pollLeader(ctx context.Context) {
	for wake.After(ctl.stretch(ctl.record.LockDelay/4), ctx.Done()) {
		if ctl.View().ownsAny() {
			continue
		}
		try, cancel := context.WithTimeout(ctx, ctl.lockTimeout())
		_, err := ctl.cfg.Authority.Excerpt(try, nil)
		cancel()
		ctl.noteCall("excerpt", err)
	}
}

// takeSignal empties a channel of capacity one, and reports whether the channel was signaled.
func takeSignal(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
