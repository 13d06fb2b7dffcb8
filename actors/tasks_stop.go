package actors

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/quern-io/quern/internal/sys/wake"
)

// A node that stops gives its attempts time to finish, so that they need not be repeated. If other nodes take its shards,
// it waits afterwards; see tasks_away.go. Otherwise it waits while its shards still serve.

const (
	// finishPoll is how often FinishTasks looks at the attempts.
	finishPoll = 10 * time.Millisecond
	// lastReportTimeout is how long a stopping node tries to tell the owners that it has given up their attempts.
	lastReportTimeout = time.Second
)

// EndTasksBy announces that the node is stopping, and sets the time until which [Runtime.EndTasks]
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

// EndTasks keeps the node from starting any further attempt. It reports whether the node may stop: either the results of all
// attempts are durable, or the time for them is over. It must follow [Runtime.EndTasksBy], and does not block.
func (r *Runtime) EndTasks() (ended bool) {
	r.life.noAttempts.Store(true)
	hasAttempts := func(s *shard) bool { return s.published.Load().tasks.count.Load() > 0 }
	// An attempt that leaves its shard is counted among the others first. See also tasks.enqueue.
	return r.tasksAreOverdue() || (!slices.ContainsFunc(r.shards, hasAttempts) && r.away.empty())
}

// tasksAreOverdue reports whether the time of EndTasksBy has come.
func (r *Runtime) tasksAreOverdue() bool {
	end := r.life.tasksEnd.Load()
	return end != nil && !time.Now().Before(*end)
}

// FinishTasks calls EndTasks until that returns true or ctx is done. It then gives up the attempts whose shards have moved.
func (r *Runtime) FinishTasks(ctx context.Context) {
	if !r.EndTasks() {
		running, _ := r.taskSlots.Counts()
		r.log.InfoContext(ctx, "waiting for running tasks", slog.Int("tasks", running))
	}
	for !r.EndTasks() && wake.After(finishPoll, ctx.Done()) {
	}
	r.away.giveUp()
	ctx, cancel := withGrace(ctx, lastReportTimeout)
	defer cancel()
	for !r.away.empty() && wake.After(finishPoll, ctx.Done()) {
	}
}

// awaitAttempts gives the functions of canceled attempts time to return when the node stops.
func (r *Runtime) awaitAttempts(ctx context.Context) {
	r.away.giveUp()
	ctx, cancel := withGrace(ctx, stopGrace)
	defer cancel()
	if running := r.taskSlots.Wait(ctx); running > 0 {
		r.log.WarnContext(ctx, "tasks ignored the node's shutdown; their results will be dropped", slog.Int("tasks", running))
	}
}
