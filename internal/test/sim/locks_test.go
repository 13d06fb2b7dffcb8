package sim_test

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// locks is the workload for one lock and the map entry that the lock guards. The workload
// checks that the lock has one holder at a time, and that fencing tokens and versions increase,
// even across a restore. It also checks that an earlier holder cannot write what a later one has read.
type locks struct {
	world *world

	mu sync.Mutex // guards the fields below
	// The latest lease that was still valid when its caller got it. The field is nil once that
	// lease is released.
	holder *handles.Lease
	// The highest token and the highest version that any caller has received.
	token, version uint64
}

func newLocks(w *world) *locks { return &locks{world: w} }

func (*locks) begin() int { return 2 }

func (l *locks) operate(k *worker) {
	var lease *handles.Lease
	l.mu.Lock()
	before := l.token
	l.mu.Unlock()
	acquired := k.try(func(ctx context.Context) (err error) {
		lease, err = k.client.Lock("lock").Acquire(ctx, handles.LockOptions{TTL: oneOf(k.dice, time.Second, 4*time.Second)})
		return err
	})
	if acquired.outcome != done {
		return
	}
	l.enter(lease, before)
	l.fenceByReading(k, lease, before)
	l.put(k, lease)
	pass(k.upTo(oneOf(k.dice, 100*time.Millisecond, 2*time.Second)))
	l.leave(lease)
	k.try(lease.Release)
}

func (l *locks) leave(lease *handles.Lease) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.holder == lease {
		l.holder = nil
	}
}

// enter checks a new lease. The second argument is the highest token that had been received when
// the lease was requested.
func (l *locks) enter(lease *handles.Lease, before uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	valid := func(lease *handles.Lease) bool {
		return lease != nil && lease.Err() == nil && time.Now().Before(lease.Until())
	}
	if valid(lease) {
		if valid(l.holder) {
			l.world.violate("the lock has two holders, with the tokens %d and %d", l.holder.Token(), lease.Token())
		}
		l.holder, before = lease, l.token
	}
	if lease.Token() <= before {
		l.world.violate("the fencing token %d came after %d", lease.Token(), before)
	}
	l.token = max(l.token, lease.Token())
}

// fenceByReading reads an entry under a lease, and then writes it as the holder of an earlier token would. No write of a
// current holder reaches that entry, so only a read can have fenced it.
func (l *locks) fenceByReading(k *worker, lease *handles.Lease, earlier uint64) {
	const key = "only-read"
	inTransaction := k.oneIn(2)
	read := k.try(func(ctx context.Context) error {
		if inTransaction {
			txn := handles.NewTxn(k.client, "lock").Guarded(lease.Guard())
			txn.MapGet(key)
			return txn.Commit(ctx)
		}
		_, err := k.client.Map(key).Guarded(lease.Guard()).Get(ctx)
		return err
	})
	if read.outcome != done || earlier == 0 || l.world.has(&makeReadOnly) { // a read-only cluster records no token
		return
	}
	stale := handles.Guard{Lock: lease.Guard().Lock, Token: earlier}
	k.try(func(ctx context.Context) error {
		_, err := k.client.Map(key).Guarded(stale).Delete(ctx)
		if err == nil {
			l.world.violate("the token %d has written an entry that was read under the token %d", earlier, lease.Token())
		}
		if errors.Is(err, failure.FencedToken) {
			return nil
		}
		return err
	})
}

func (l *locks) put(k *worker, lease *handles.Lease) {
	l.mu.Lock()
	before := l.version
	l.mu.Unlock()
	var version uint64
	put := k.try(func(ctx context.Context) (err error) {
		version, err = k.client.Map("guarded").Guarded(lease.Guard()).Put(ctx, []byte(lease.Owner()), handles.PutOptions{})
		return err
	})
	if put.outcome != done {
		return
	}
	if version <= before {
		l.world.violate("the version %d came after %d", version, before)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.version = max(l.version, version)
}

func (l *locks) check(c *client.Client) bool {
	return l.world.eventually("the lock can be had", func(ctx context.Context) error {
		lease, err := c.Lock("lock").Acquire(ctx, handles.LockOptions{})
		if err != nil {
			return err
		}
		l.enter(lease, 0)
		l.leave(lease)
		return lease.Release(ctx)
	})
}
