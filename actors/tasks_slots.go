package actors

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// taskSlots limits the number of attempts on a node to Config.TaskLimit. An attempt holds a slot
// from its claim until its function returns or is abandoned. Shards that are waiting receive one
// slot at a time, in turn, so a shard with many waiting tasks cannot starve the other shards. The
// methods of taskSlots may be called concurrently.
type taskSlots struct {
	rt *Runtime

	mu      sync.Mutex
	used    int
	waiting []*activation // oldest first; each activation appears at most once
	handed  int           // slots that are on their way to a shard
	// functions counts the task functions that have not returned, including abandoned ones. If the
	// channel idle is not nil, it is closed when that count reaches 0.
	functions int
	idle      chan struct{}
}

// take takes a slot, and reports whether one was free. If none was free and the argument is not
// nil, that activation receives a slot later, through tasks.granted.
func (sl *taskSlots) take(waiter *activation) bool {
	sl.mu.Lock()
	defer sl.mu.Unlock()
	if sl.used < sl.rt.cfg.TaskLimit {
		sl.used++
		return true
	}
	if waiter != nil {
		sl.waiting = append(sl.waiting, waiter)
	}
	return false
}

// release passes a slot to the shard that has waited longest, or frees the slot.
func (sl *taskSlots) release() {
	sl.mu.Lock()
	defer sl.mu.Unlock()
	if len(sl.waiting) == 0 {
		sl.used--
		return
	}
	to := sl.waiting[0]
	sl.waiting[0] = nil
	sl.waiting = sl.waiting[1:]
	sl.handed++
	// The caller may be in a turn, and must not run the turns of another shard.
	sl.rt.workers.run(jobFunc(func() { to.owner.box.post(func() { sl.arrive(to) }) }))
}

// arrive runs in the turn of the shard that receives a slot. activation.post would lose the slot if
// the activation had ended.
func (sl *taskSlots) arrive(to *activation) {
	sl.mu.Lock()
	sl.handed--
	sl.mu.Unlock()
	if to.owner.activation == to {
		to.tasks.granted()
	} else {
		sl.release()
	}
}

// handing reports whether a slot is on its way to a shard.
func (sl *taskSlots) handing() bool {
	sl.mu.Lock()
	defer sl.mu.Unlock()
	return sl.handed > 0
}

// enter and leave bracket the function of a task.
func (sl *taskSlots) enter() {
	sl.mu.Lock()
	defer sl.mu.Unlock()
	sl.functions++
}

func (sl *taskSlots) leave() {
	sl.mu.Lock()
	defer sl.mu.Unlock()
	if sl.functions--; sl.functions == 0 && sl.idle != nil {
		close(sl.idle)
		sl.idle = nil
	}
}

// counts returns the number of task functions that are running, and the number of shards that are
// waiting for a slot.
func (sl *taskSlots) counts() (running, waiting int) {
	sl.mu.Lock()
	defer sl.mu.Unlock()
	return sl.functions, len(sl.waiting)
}

// awaitFunctions gives the functions of canceled attempts time to return when the node stops. It
// waits for at most stopGrace, and for at most half of the time until ctx's deadline.
func (sl *taskSlots) awaitFunctions(ctx context.Context) {
	idle := make(chan struct{})
	sl.mu.Lock()
	sl.idle = idle
	running := sl.functions
	sl.mu.Unlock()
	if running == 0 {
		return
	}
	grace := stopGrace
	if deadline, ok := ctx.Deadline(); ok {
		grace = min(grace, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	select {
	case <-idle:
	case <-ctx.Done():
		running, _ = sl.counts()
		sl.rt.log.WarnContext(ctx, "tasks ignored the node's shutdown; their results will be dropped", slog.Int("tasks", running))
	}
}
