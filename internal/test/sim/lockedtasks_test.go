package sim_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// lockedTasks is the workload for locks in tasks. The tasks of a grain share one lock, under which each adds 1 to two
// counters. Their attempts fail, keep the lock, or outlive their timeout and overlap the next attempt. No two attempts
// may have the same token, every task must end, and each must have added to each counter once.
type lockedTasks struct {
	world *world

	mu      sync.Mutex
	holders map[handles.Guard]string // the attempt that has got each token
}

const (
	pressPrefix = "press"
	pressKeys   = 2
	// pressTimeout limits an attempt. One that ignores its context is abandoned 5 s later.
	pressTimeout = 2 * time.Second
	pressHang    = 9 * time.Second
	// pressBacklog keeps the tasks from waiting longer for their lock than the checks wait for them.
	pressBacklog = 2

	tokenTakenOver path = "takeover of a lock by a later attempt"
)

// press is the state of the kind Press. It counts its tasks.
type press struct {
	Started, Ended int64
	Crashed        int64 // those that have ended because the node crashed during too many attempts
}

// printRun says how the first attempt of a task behaves, and how all attempts write.
type printRun struct {
	Hangs, Fails, KeepsLock bool
	InTransaction           bool
}

var (
	printTask  = grains.NewTask[printRun, none]("Press", "Print")
	startPress = grains.Write[printRun, none]("Press", "Start")
	showPress  = grains.Read[none, press]("Press", "Show")
)

// pressCounters returns the keys of a grain's counters.
func pressCounters(key string) [2]string { return [2]string{key + "-sheets", key + "-ink"} }

func (c *lockedTasks) kind() *grains.Kind {
	start := func(p *press, t *grains.Turn, run printRun) (none, error) {
		if p.Started-p.Ended < pressBacklog {
			p.Started++
			printTask.Start(t, run, grains.Timeout(pressTimeout), grains.Backoff(100*time.Millisecond, time.Second))
		}
		return none{}, nil
	}
	ended := func(p *press, _ *grains.Turn, r grains.Result[printRun, none]) error {
		if errors.Is(r.Err, failure.OutcomeUnknown) {
			p.Crashed++
		} else if r.Err != nil {
			c.world.violate("a task under a lock has ended with %v", r.Err)
		}
		p.Ended++
		return nil
	}
	return grains.New("Press", grains.OnWrite(startPress, start), grains.OnTask(printTask, c.attempt, ended),
		grains.OnRead(showPress, func(p *press, _ *grains.View, _ none) (press, error) { return *p, nil }))
}

func (c *lockedTasks) attempt(t *grains.TaskTurn, run printRun) (none, error) {
	first := t.Attempt() == 1
	lock := handles.NewLock(t, t.Key())
	grant, err := lock.Grant(t, handles.LockOptions{TTL: 2 * pressHang})
	if err != nil {
		return none{}, err
	}
	if !grant.Held {
		return none{}, errors.New("the press is in use")
	}
	guard := handles.Guard{Lock: lock.Key(), Token: grant.Token}
	c.note(guard, t)

	if first && run.Hangs {
		pass(pressHang)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t), pressTimeout)
	defer cancel()
	err = printOnce(ctx, t, guard, run.InTransaction)
	if errors.Is(err, failure.IDReused) {
		c.world.violate("attempt %d of a task cannot repeat its guarded write: %v", t.Attempt(), err)
	}
	if !first || !run.Fails || !run.KeepsLock {
		if errors.Is(lock.Release(ctx, grant.Token), failure.NotHolder) && first && run.Hangs {
			c.world.take(tokenTakenOver)
		}
	}
	if err == nil && first && run.Fails {
		err = errors.New("a paper jam")
	}
	return none{}, err
}

// printOnce adds 1 to each counter of the task's grain.
func printOnce(ctx context.Context, t *grains.TaskTurn, guard handles.Guard, inTransaction bool) error {
	txn := handles.NewTxn(t, t.Key()).Guarded(guard).IfHeld(guard)
	for _, key := range pressCounters(t.Key()) {
		if inTransaction {
			txn.CounterAdd(key, 1)
		} else if _, err := handles.NewCounter(t, key).Guarded(guard).Add(ctx, 1); err != nil {
			return err
		}
	}
	if inTransaction {
		return txn.Commit(ctx)
	}
	return nil
}

func (c *lockedTasks) note(guard handles.Guard, t *grains.TaskTurn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.holders == nil {
		c.holders = make(map[handles.Guard]string)
	}
	attempt := fmt.Sprintf("attempt %d of task %s", t.Attempt(), t.ID())
	if other, seen := c.holders[guard]; seen {
		c.world.violate("%s and %s have held %s with the same token", other, attempt, guard.Lock)
	}
	c.holders[guard] = attempt
}

func (*lockedTasks) begin() int { return 1 }

func (*lockedTasks) operate(k *worker) {
	run := printRun{Hangs: k.oneIn(4), Fails: k.oneIn(2), KeepsLock: k.oneIn(2), InTransaction: k.oneIn(2)}
	key := fmt.Sprint(pressPrefix, k.IntN(pressKeys))
	k.write(func(ctx context.Context, id string) error {
		_, err := once(startPress, id).Call(ctx, k.client, key, run)
		return err
	})
	pass(k.upTo(time.Second))
}

func (c *lockedTasks) check(reader *client.Client) bool {
	return c.world.eventually("each task under a lock has ended, and has added once", func(ctx context.Context) error {
		for i := range pressKeys {
			key := fmt.Sprint(pressPrefix, i)
			p, err := showPress.Call(ctx, reader, key, none{})
			if err != nil || p.Ended != p.Started {
				return fmt.Errorf("%s has the tasks %+v: %w", key, p, err)
			}
			for _, counter := range pressCounters(key) {
				if n, err := reader.Counter(counter).Get(ctx); err != nil || n > p.Ended || n < p.Ended-p.Crashed {
					return fmt.Errorf("%s is %d after %d tasks: %w", counter, n, p.Ended, err)
				}
			}
		}
		return nil
	})
}
