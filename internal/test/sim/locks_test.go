package sim_test

import (
	"context"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
)

// locks is the workload for one lock and the map entry that the lock guards. The workload
// checks that the lock has one holder at a time, and that fencing tokens and versions increase,
// even across a restore.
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
