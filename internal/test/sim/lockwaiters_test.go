package sim_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// endlessLease is the TTL of a lease that must not expire during a run.
const endlessLease = 24 * time.Hour

// lockWaiters is the workload for locks with waiters. It checks that each lock's history is linearizable.
// If the streams are reliable, the order of the waiters is checked too. A waiter may then lose its position only
// if it has waited through a restart, and a long read-only period may have kept it from repeating its request.
//
// A caller that gives up relies on its session to keep its request from arriving after its release. The
// workload therefore needs a plan that keeps all sessions.
type lockWaiters struct {
	world *world

	mu          sync.Mutex // guards the fields below
	histories   [2]history[lockEvent]
	interrupted []string // the owners whose long wait has included a restart
}

// A waiter is a worker during one use of a lock.
type waiter struct {
	*worker

	lockWaiters *lockWaiters
	index       int // of the lock's history
	lock        handles.Lock
	owner       string
}

func queueKey(index int) string { return fmt.Sprint("queue", index) }

func (*lockWaiters) begin() int { return 6 }

// operate either reads a lock, or acquires and releases it.
func (q *lockWaiters) operate(k *worker) {
	q.world.operations.Add(1)
	u := waiter{worker: k, lockWaiters: q, index: k.IntN(len(q.histories)), owner: fmt.Sprint("waiter", k.newID())}
	u.lock = k.client.Lock(queueKey(u.index))
	patience := longPatience
	if q.world.uses(roughStreams) && k.oneIn(4) {
		patience = time.Millisecond + k.upTo(300*time.Millisecond)
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if k.oneIn(3) {
		u.look(ctx)
		return
	}
	token, acquired := u.acquire(ctx)
	if !acquired {
		return
	}
	if k.oneIn(2) {
		u.look(ctx)
	}
	pass(k.upTo(80 * time.Millisecond))
	u.release(token)
}

// now returns the next logical time.
func (u waiter) now() int64 { return u.lockWaiters.world.clock.Add(1) }

// record adds events that have happened, in any order, since the logical time called.
func (u waiter) record(called int64, events ...lockEvent) {
	r := result{outcome: done, called: called, returned: u.now()}
	u.lockWaiters.mu.Lock()
	defer u.lockWaiters.mu.Unlock()
	for _, e := range events {
		u.lockWaiters.histories[u.index].add(e, r)
	}
}

// acquire requests the lock, and retries with the same owner until the outcome is known or ctx ends.
func (u waiter) acquire(ctx context.Context) (token uint64, acquired bool) {
	o := handles.LockOptions{Owner: u.owner, TTL: endlessLease} // waits until ctx ends
	if u.oneIn(4) {
		o.Wait = -1
	}
	called := u.now()
	machine := u.lockWaiters.world.machines[0]
	began, first := time.Now(), machine.last()
	g, err := u.lock.Grant(ctx, o)
	for err != nil && ctx.Err() == nil {
		pass(20 * time.Millisecond)
		g, err = u.lock.Grant(ctx, o)
	}
	deadline, _ := ctx.Deadline()
	switch {
	case err != nil:
		u.insistOnRelease(0)
		u.record(called, lockEvent{what: maybeGranted, owner: u.owner}, lockEvent{what: left, owner: u.owner})
	case g.Held:
		if machine.last() != first && time.Since(began) > longestDowntime {
			u.lockWaiters.mu.Lock()
			u.lockWaiters.interrupted = append(u.lockWaiters.interrupted, u.owner)
			u.lockWaiters.mu.Unlock()
		}
		u.record(called, lockEvent{what: joined, owner: u.owner}, lockEvent{what: granted, owner: u.owner, token: g.Token})
	case o.Wait < 0:
		u.record(called, lockEvent{what: busy})
	case time.Until(deadline) >= time.Millisecond: // the shard counts whole milliseconds
		u.lockWaiters.world.violate("the wait of %s ended %v early", u.owner, time.Until(deadline))
	}
	return g.Token, err == nil && g.Held
}

func (u waiter) release(token uint64) {
	called := u.now()
	what := u.insistOnRelease(token)
	u.record(called, lockEvent{what: what, owner: u.owner, token: token})
}

// insistOnRelease retries a release until the owner neither holds the lock nor waits for it.
func (u waiter) insistOnRelease(token uint64) lockNews {
	ctx, cancel := context.WithTimeout(context.Background(), longPatience)
	defer cancel()
	uncertain := false
	for {
		freed, err := release(ctx, u.lock, u.owner, token)
		switch {
		case freed:
			return released
		case err == nil && uncertain:
			return left
		case err == nil:
			return notHolder
		case ctx.Err() != nil:
			u.lockWaiters.world.violate("%s cannot release its lock: %v", u.owner, err)
			return left
		}
		uncertain = uncertain || failure.OutcomeOf(err) != failure.NotDone
		pass(20 * time.Millisecond)
	}
}

// release releases a lock by its token, or by its owner if the token is 0. It is no error if the
// caller does not hold the lock.
func release(ctx context.Context, lock handles.Lock, owner string, token uint64) (freed bool, err error) {
	if token == 0 {
		err = lock.ReleaseOwner(ctx, owner)
	} else {
		err = lock.Release(ctx, token)
	}
	if errors.Is(err, failure.NotHolder) {
		return false, nil
	}
	return err == nil, err
}

func (u waiter) look(ctx context.Context) {
	called := u.now()
	info, err := u.lock.Get(ctx)
	if err != nil {
		return
	}
	if len(info.Holders) > 1 {
		u.lockWaiters.world.violate("%s has %d holders", queueKey(u.index), len(info.Holders))
	}
	e := lockEvent{what: looked, queue: strings.Join(info.Queue, " ")}
	for _, h := range info.Holders {
		e.owner, e.token = h.Owner, h.Token
	}
	u.record(called, e)
}

func (q *lockWaiters) check(*client.Client) bool {
	w := q.world
	var excused []string
	if w.longReadOnly.Load() {
		excused = q.interrupted
	}
	for i, h := range q.histories {
		if w.uses(roughStreams) {
			checkHistory(w, queueKey(i), h, lease.applyInAnyOrder)
		} else {
			checkHistory(w, queueKey(i), h, inOrderExcept(excused))
		}
	}
	return !w.failed()
}
