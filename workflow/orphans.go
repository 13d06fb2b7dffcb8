package workflow

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/grains"
)

// An orphan is an attempt that still runs although its operation has ended: it was interrupted, replaced by a Retry,
// or abandoned after its timeout. It may yet have its effect. So a run waits for its orphans before it starts an
// operation of an undo function, and before it ends if a parent may undo it. It waits in a task, which starts only
// after the contexts of the interrupted attempts have ended. The engine knows of those that run on a former owner of the shard.

const (
	orphansTask   = "workflow_strays" // of the task that waits
	orphanTimeout = 10 * time.Minute
)

// attempts counts the attempts that run in this process, by the IDs of their rounds.
type attempts struct {
	mu     sync.Mutex
	rounds map[string]*attemptCount // has no zero counts
	// waited is the Unix time at which wait was last called.
	waited atomic.Int64
}

type attemptCount struct {
	running int
	ended   chan none // nil unless somebody waits
}

func (a *attempts) begin(round string) *attemptCount {
	a.mu.Lock()
	defer a.mu.Unlock()
	c := a.rounds[round]
	if c == nil {
		c = new(attemptCount)
		a.rounds[round] = c
	}
	c.running++
	return c
}

func (a *attempts) end(round string, c *attemptCount) {
	a.mu.Lock()
	defer a.mu.Unlock()
	c.running--
	if c.running == 0 && c.ended != nil {
		close(c.ended)
	}
	if c.running == 0 && a.rounds[round] == c {
		delete(a.rounds, round)
	}
}

// isLate reports whether an attempt that has just called begin must not run, because it is canceled and wait may
// have missed it. It avoids looking at the context, which would have to set up its timer.
func (a *attempts) isLate(ctx context.Context) bool {
	return time.Since(time.Unix(a.waited.Load(), 0)) < orphanTimeout && errors.Is(ctx.Err(), context.Canceled)
}

// forget stops counting the attempts of a round that are running now, and reports whether there are any.
func (a *attempts) forget(round string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	_, found := a.rounds[round]
	delete(a.rounds, round)
	return found
}

func (a *attempts) has(round string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.rounds[round] != nil
}

// wait returns once no attempt of a round is running.
func (a *attempts) wait(ctx context.Context, round string) error {
	a.waited.Store(time.Now().Unix())
	a.mu.Lock()
	c := a.rounds[round]
	if c != nil && c.ended == nil {
		c.ended = make(chan none)
	}
	a.mu.Unlock()
	if c == nil {
		return nil
	}
	select {
	case <-c.ended:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// awaitOrphans reports whether the run has to wait for orphans before it acts on an evaluation.
func (r *turn) awaitOrphans(x *execution) bool {
	mayBeUndone := isUndo(x.top.prefix)
	if x.hasEnded() {
		mayBeUndone = r.Parent != nil
	}
	switch {
	case !mayBeUndone || x.tasks > 0: // the tasks of an undo function have waited already
		r.StraysUntil = 0
		return false
	case r.StraysUntil == 0 && !r.Interrupted && !r.attempts.has(r.roundID()):
		return false
	case r.StraysUntil == 0:
		r.StraysUntil = r.now() + orphanTimeout.Milliseconds()
		r.calls.Start(r.t, taskRequest{Strays: r.roundID()}, grains.Named(orphansTask), grains.Timeout(2*orphanTimeout), grains.Attempts(1))
	case r.StraysUntil <= r.now():
		if r.attempts.forget(r.roundID()) {
			r.t.Log().Error("a run no longer waits for an attempt that ignores its context; the attempt may have its effect after it was undone")
		}
		r.Interrupted, r.StraysUntil = false, 0
		r.t.Cancel(orphansTask)
		return false
	}
	r.Lingering = "an attempt that has not returned"
	r.wakeAfter(blockedDelay) // in case the task's result is lost
	return true
}

// orphansEnded lets the run continue after awaitOrphans.
func (r *turn) orphansEnded(round string) {
	if r.isUnfinished() && r.StraysUntil != 0 && round == r.roundID() {
		r.Interrupted, r.StraysUntil = false, 0
		r.advance(r.takeCached())
	}
}
