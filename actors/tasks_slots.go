package actors

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

// taskSlots limits the number of attempts on a node to Config.TaskLimit. An attempt holds a slot
// from its claim until its function returns or is abandoned. Shards that are waiting receive one
// slot at a time, in turn, so a shard with many waiting tasks cannot starve the other shards. The
// methods of taskSlots may be called concurrently.
type taskSlots struct {
	rt *Runtime
	// stopBy is when a stopping node interrupts its attempts. It is nil until the node begins to stop.
	stopBy atomic.Pointer[time.Time]

	mu      sync.Mutex
	used    int
	waiting []*activation // oldest first; each activation appears at most once
	handed  int           // slots that are on their way to a shard
	// functions counts the task functions that have not returned, including abandoned ones. If the
	// channel idle is not nil, it is closed when that count reaches 0.
	functions int
	idle      chan struct{}
	// ready holds the attempts that wait for a goroutine. spare is set if a goroutine has been started
	// but has not taken an attempt yet. That is always the case while ready is not empty.
	ready []*attempt
	spare bool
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

// start runs an attempt on a goroutine that runs nothing else until the attempt has returned. A commit
// may start a thousand attempts. Short attempts then share a few goroutines, one after another, because
// a new goroutine for each would spend a fifth of the time on growing its stack.
func (sl *taskSlots) start(a *attempt) {
	sl.mu.Lock()
	defer sl.mu.Unlock()
	sl.functions++
	sl.ready = append(sl.ready, a)
	sl.keepSpare()
}

// keepSpare starts a spare goroutine if one is needed. The caller must hold sl.mu.
func (sl *taskSlots) keepSpare() {
	if len(sl.ready) > 0 && !sl.spare {
		sl.spare = true
		sl.rt.workers.run(sl)
	}
}

// run implements job. It runs attempts until none is ready.
func (sl *taskSlots) run() {
	for a := sl.nextReady(true); a != nil; a = sl.nextReady(false) {
		a.work()
	}
}

// nextReady takes an attempt, or returns nil if none is ready. The argument is true if the caller is the
// spare goroutine.
func (sl *taskSlots) nextReady(spare bool) (a *attempt) {
	sl.mu.Lock()
	defer sl.mu.Unlock()
	if sl.spare = sl.spare && !spare; len(sl.ready) > 0 {
		a, sl.ready[0] = sl.ready[0], nil
		sl.ready = sl.ready[1:]
		sl.keepSpare()
	}
	return a
}

// leave is called when the function of an attempt has returned.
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
