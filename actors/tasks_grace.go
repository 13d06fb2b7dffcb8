package actors

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/quern-io/quern/actors/internal/workers"
)

// Before a shard moves or its node stops, the shard's running attempts get time to finish, so that
// they need not be repeated. The shard keeps serving in the meantime, but starts no attempts.

const (
	defaultTaskGrace = 20 * time.Second
	// graceLapse is how long a grace period outlasts its deadline, or the latest call of HoldTasks.
	graceLapse = 3 * time.Second
	// finishPoll is how often FinishTasks looks at the shards.
	finishPoll = 10 * time.Millisecond
)

// gracePeriod is the time that running attempts get, during which a shard starts no others. It is immutable.
type gracePeriod struct {
	deadline time.Time // when the time for the running attempts is over
	renewed  time.Time // the latest call of HoldTasks
}

// HoldTasks keeps a shard from starting attempts, and reports whether the shard may be given up: either
// the results of its attempts are durable, or the time for them is over. HoldTasks does not block. The
// caller repeats it for as long as it intends to give up the shard. The effect lapses soon after the
// last call or after the time is over, so a move that fails cannot keep tasks from running.
func (r *Runtime) HoldTasks(shard uint32) (ready bool) {
	if !r.kinds.hasTasks() || r.cfg.TaskGrace < 0 {
		return true
	}
	ts, now := &r.shards[shard].published.Load().tasks, time.Now()
	period := &gracePeriod{deadline: now.Add(cmp.Or(r.cfg.TaskGrace, defaultTaskGrace)), renewed: now}
	if deadline := r.life.tasksEnd.Load(); deadline != nil {
		period.deadline = *deadline
	} else if last := ts.grace.Load(); last != nil {
		period.deadline = last.deadline
	}
	ts.grace.Store(period) // before the count is read; see tasks.enqueue
	return ts.count.Load() == 0 || !now.Before(period.deadline)
}

// inGrace reports whether a grace period is in effect.
func (ts *tasks) inGrace() bool {
	period := ts.grace.Load()
	return period != nil && time.Since(period.deadline) < graceLapse
}

// graceLapsed reports whether a grace period has ended, so that waiting tasks may start. Only the sweeper
// calls it.
func (ts *tasks) graceLapsed() bool {
	period := ts.grace.Load()
	if period == nil {
		return false
	}
	if time.Since(period.renewed) >= graceLapse {
		ts.grace.CompareAndSwap(period, nil)
	}
	return !ts.inGrace()
}

// EndTasksBy announces that the node is stopping, and sets the time until which [Runtime.HoldTasks]
// waits for attempts.
func (r *Runtime) EndTasksBy(deadline time.Time) { r.life.tasksEnd.Store(&deadline) }

// FinishTasks calls HoldTasks for all shards until the shards are ready to be given up, or until ctx is
// done.
func (r *Runtime) FinishTasks(ctx context.Context) {
	for {
		ready := true
		for _, s := range r.shards {
			ready = r.HoldTasks(s.id) && ready
		}
		if ready || !workers.Pause(ctx, finishPoll, nil) {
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
