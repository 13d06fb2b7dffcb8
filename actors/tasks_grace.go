package actors

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/quern-io/quern/internal/sys/wake"
)

// Before a shard moves or its node stops, the shard's running attempts get time to finish, so that
// they need not be repeated. The shard keeps serving in the meantime, but starts no attempts.

const (
	defaultTaskGrace = 20 * time.Second
	// finishPoll is how often FinishTasks looks at the shards.
	finishPoll = 10 * time.Millisecond
)

// HoldTasks keeps a shard from starting attempts, and reports whether the shard may be given up: either
// the results of its attempts are durable, or the time for them is over. HoldTasks does not block. The
// caller repeats it for as long as it intends to give up the shard. The effect lapses soon after the
// last call or after the time is over, so a move that fails cannot keep tasks from running.
func (r *Runtime) HoldTasks(shard uint32) (ready bool) {
	if !r.kinds.hasTasks() || r.cfg.TaskGrace < 0 {
		return true
	}
	ts := &r.shards[shard].published.Load().tasks
	over := ts.grace.Renew(cmp.Or(r.cfg.TaskGrace, defaultTaskGrace), r.life.tasksEnd.Load())
	return ts.count.Load() == 0 || over // the count is read last; see tasks.enqueue
}

// EndTasksBy announces that the node is stopping, and sets the time until which [Runtime.HoldTasks]
// waits for attempts. If the process is killed from now on, no handler is suspected.
func (r *Runtime) EndTasksBy(deadline time.Time) {
	r.life.tasksEnd.Store(&deadline)
	if r.crashes.Enabled {
		r.crashes.Leave()
		for _, s := range r.shards {
			s.box.post(s.handoverBegins)
		}
	}
}

// FinishTasks calls HoldTasks for all shards until the shards are ready to be given up, or until ctx is
// done.
func (r *Runtime) FinishTasks(ctx context.Context) {
	for {
		ready := true
		for _, s := range r.shards {
			ready = r.HoldTasks(s.id) && ready
		}
		if ready || !wake.After(finishPoll, ctx.Done()) {
			return
		}
	}
}

// awaitAttempts gives the functions of canceled attempts time to return when the node stops.
func (r *Runtime) awaitAttempts(ctx context.Context) {
	ctx, cancel := withGrace(ctx, stopGrace)
	defer cancel()
	if running := r.taskSlots.Wait(ctx); running > 0 {
		r.log.WarnContext(ctx, "tasks ignored the node's shutdown; their results will be dropped", slog.Int("tasks", running))
	}
}
