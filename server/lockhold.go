package server

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// holdRelease is the timeout for releasing a lock after its client has disconnected.
const holdRelease = 5 * time.Second

// serveLockHold holds a lock for as long as the call lasts. The node acquires and renews the lease
// on the client's behalf, as the Go client would do for itself.
func serveLockHold(ctx context.Context, c *core, q *quernv1.LockServiceHoldRequest, to *watcher) (err error) {
	through := &originRecorder{Backend: c.cfg.Backend}
	lock := handles.NewLock(through, q.GetKey())
	if g := q.GetGuard(); g != nil {
		lock = lock.Guarded(handles.Guard{Lock: g.GetLock(), Token: g.GetToken()})
	}
	lease, err := lock.Acquire(ctx, holdOptions(q))
	to.announce(ctx, through.last())
	if err != nil {
		return err
	}
	defer func() {
		end := lease.Release
		if why := context.Cause(ctx); errors.Is(why, failure.Denied) || errors.Is(why, failure.Unauthenticated) {
			// The holder has not disconnected and may still be working, so let the lease expire
			// instead of releasing the lock.
			end = func(ctx context.Context) error { return lease.Leave(ctx, lease.TTL()) }
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), holdRelease)
		defer cancel()
		if e := end(ctx); e != nil && !errors.Is(e, failure.NotHolder) {
			err = errors.Join(err, e)
		}
	}()
	return sendHold(ctx, c, lease, through.last().Epoch, to)
}

// sendHold sends a heartbeat at regular intervals until the lease is lost or ctx ends.
func sendHold(ctx context.Context, c *core, lease *handles.Lease, epoch uint64, to *watcher) error {
	ticker := time.NewTicker(c.cfg.Heartbeat)
	defer ticker.Stop()
	for n := uint64(1); ; n++ {
		err := to.send(&quernv1.LockServiceHoldResponse{
			Epoch: epoch, Sequence: n, Token: lease.Token(), Owner: lease.Owner(), Ttl: durationpb.New(lease.TTL()),
		})
		if err != nil {
			return err
		}
		select {
		case <-ticker.C:
		case <-lease.Lost():
			return lease.Err()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func holdOptions(q *quernv1.LockServiceHoldRequest) handles.LockOptions {
	o := handles.LockOptions{TTL: q.GetTtl().AsDuration(), Shared: q.GetShared(), Permits: q.GetPermits(), Owner: q.GetOwner()}
	if q.GetWait() != nil {
		o.Wait = q.GetWait().AsDuration()
		if o.Wait <= 0 {
			o.Wait = -1
		}
	}
	return o
}

// originRecorder is a Backend that records the origin of the last operation.
type originRecorder struct {
	Backend

	mu     sync.Mutex
	origin handles.Origin // guarded by mu
}

// Invoke implements handles.Invoker.
func (o *originRecorder) Invoke(ctx context.Context, op *handles.Operation) error {
	err := o.Backend.Invoke(ctx, op)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.origin = op.Origin
	return err
}

func (o *originRecorder) last() handles.Origin {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.origin
}
