package actors

import (
	"context"
	"time"

	"github.com/quern-io/quern/actors/internal/workers"
)

// stopGrace is how long a slow handler may keep running after a stopping node has canceled its
// context.
const stopGrace = time.Second

// FinishHandlers waits until the slow handlers that are running now have ended, or until ctx is
// done. The runtime keeps serving in the meantime, because those handlers call other grains. A
// stopping node calls FinishHandlers first, and only once.
//
// If the argument refuse is true, new slow handlers start only for calls from slow handlers that
// are already running. Other calls to slow handlers get STOPPING, and messages stay stored for the
// next start. A member of a cluster passes false, because handlers that start later can run again
// on the next owner.
func (r *Runtime) FinishHandlers(ctx context.Context, refuse bool) {
	r.life.finishing.Store(refuse)
	finished := make([]chan struct{}, len(r.shards))
	for i, s := range r.shards {
		finished[i] = make(chan struct{})
		s.box.post(func() {
			for _, running := range s.waits.slow.running {
				running.awaited = true
			}
			s.waits.slow.finished = finished[i]
			s.waits.slow.await(len(s.waits.slow.running))
		})
	}
	for _, done := range finished {
		if !workers.Receive(ctx, done) {
			return
		}
	}
}

// await adds n to the number of handlers that FinishHandlers waits for.
func (all *slowCalls) await(n int) {
	all.awaited += n
	if all.awaited == 0 {
		close(all.finished)
	}
}

// stopsSlow reports whether the node's shutdown has gone too far to start the slow handler of c. A
// rerun is an ordinary handler, so a rerun may start for as long as the shard runs turns.
func (wt *waits) stopsSlow(c *call, rerun bool) bool {
	s := wt.shard
	return s.ownership.stopping() || (!rerun && (s.rt.life.noWaits.Load() || (s.rt.life.finishing.Load() && len(c.callers()) == 0)))
}

// endSlow cancels the contexts of all slow handlers, and fails the calls that are queued behind
// those handlers. It is called when the node stops.
func (wt *waits) endSlow() {
	now := time.Since(clockOrigin)
	for _, r := range wt.slow.running {
		if !r.stopping && r.state.Load() == slowRuns {
			r.over, r.stopping = min(r.over, now+stopGrace-slowGrace), true
			r.End()
		}
		wt.failBusy(r.grain, func(*call) error { return errStopping })
	}
}
