package actors

import (
	"cmp"
	"context"
	"log/slog"
	"time"
)

// Before a shard moves or its node stops, the shard's running attempts get time to finish, so that
// they need not be repeated. The shard keeps serving in the meantime, but starts no attempts.

const (
	defaultTaskGrace = 20 * time.Second
	// holdLapse is how long a hold outlasts its deadline, or the latest call of HoldTasks.
	holdLapse = 3 * time.Second
	// finishPoll is how often FinishTasks looks at the shards.
	finishPoll = 10 * time.Millisecond
)

// taskHold keeps a shard from starting attempts. It is immutable.
type taskHold struct {
	deadline time.Time // when the time for the running attempts is over
	renewed  time.Time // the latest call of HoldTasks
}

// HoldTasks keeps a shard from starting attempts, and reports whether the shard may be given up: either
// the results of its attempts are durable, or the time for them is over. HoldTasks does not block. The
// caller repeats it for as long as it intends to give up the shard. The hold lapses soon after the
// last call or after the time is over, so a move that fails cannot keep tasks from running.
func (r *Runtime) HoldTasks(shard uint32) (ready bool) {
	if !r.hasTasks() || r.cfg.TaskGrace < 0 {
		return true
	}
	ts, now := &r.shards[shard].published.Load().tasks, time.Now()
	h := &taskHold{deadline: now.Add(cmp.Or(r.cfg.TaskGrace, defaultTaskGrace)), renewed: now}
	if deadline := r.life.tasksEnd.Load(); deadline != nil {
		h.deadline = *deadline
	} else if last := ts.hold.Load(); last != nil {
		h.deadline = last.deadline
	}
	ts.hold.Store(h) // before the count is read; see tasks.enqueue
	return ts.count.Load() == 0 || !now.Before(h.deadline)
}

// held reports whether a hold is in effect.
func (ts *tasks) held() bool {
	h := ts.hold.Load()
	return h != nil && time.Since(h.deadline) < holdLapse
}

// holdLapsed reports whether a hold has ended, so that waiting tasks may start. Only the sweeper
// calls it.
func (ts *tasks) holdLapsed() bool {
	h := ts.hold.Load()
	if h == nil {
		return false
	}
	if time.Since(h.renewed) >= holdLapse {
		ts.hold.CompareAndSwap(h, nil)
	}
	return !ts.held()
}

// EndTasksBy announces that the node is stopping, and sets the time until which [Runtime.HoldTasks]
// waits for attempts.
func (r *Runtime) EndTasksBy(deadline time.Time) { r.life.tasksEnd.Store(&deadline) }

// FinishTasks holds the tasks of all shards until the shards are ready to be given up, or until ctx is
// done.
func (r *Runtime) FinishTasks(ctx context.Context) {
	for {
		ready := true
		for _, s := range r.shards {
			ready = r.HoldTasks(s.id) && ready
		}
		if ready || !pause(ctx, finishPoll, nil) {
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
