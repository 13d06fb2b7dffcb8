package server

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// oneLock is a backend with one lock, whose lease expires unless it is renewed.
type oneLock struct {
	Backend

	mu    sync.Mutex // guards the fields below
	until time.Time  // when the lease expires; zero if the lock is free
}

func (l *oneLock) Invoke(_ context.Context, op *handles.Operation) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	op.Origin.Node = "n1"
	switch q := op.Request.(type) {
	case *quernv1.LockServiceAcquireRequest:
		a := op.Reply.(*quernv1.LockServiceAcquireResponse)
		a.Held = true
		a.Token = 7
		a.Ttl = q.GetTtl()
		l.until = time.Now().Add(q.GetTtl().AsDuration())
	case *quernv1.LockServiceRenewRequest:
		if !time.Now().Before(l.until) {
			return failure.New(failure.NotHolder, "the lease has ended")
		}
		l.until = time.Now().Add(q.GetTtl().AsDuration())
	case *quernv1.LockServiceReleaseRequest:
		l.until = time.Time{}
	}
	return nil
}

func (l *oneLock) held() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Now().Before(l.until)
}

// forceRelease takes the lock away from its holder.
func (l *oneLock) forceRelease() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.until = time.Time{}
}

func holdOf(ctx context.Context, l *oneLock, ttl time.Duration) error {
	c := &core{cfg: Config{Backend: l, Heartbeat: time.Second}}
	to := &watcher{announced: true, write: func(any) error { return nil }}
	return serveLockHold(ctx, c, &quernv1.LockServiceHoldRequest{Key: "k", Ttl: durationpb.New(ttl)}, to)
}

// TestHoldIsRenewed checks that the node renews a held lock's lease for as long as the call lasts.
// The hold must end when the call ends or the lock is released by force.
func TestHoldIsRenewed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const ttl = 10 * time.Second
		for name, end := range map[string]struct {
			by   func(l *oneLock, cancel func())
			with error
		}{
			"the client leaves": {func(_ *oneLock, cancel func()) { cancel() }, context.Canceled},
			"it is forced away": {func(l *oneLock, _ func()) { l.forceRelease() }, failure.NotHolder},
		} {
			l := new(oneLock)
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan error, 1)
			go func() { ended <- holdOf(ctx, l, ttl) }()
			time.Sleep(10*ttl + time.Second)
			if !l.held() {
				t.Errorf("%s: the lock was not held before", name)
			}
			end.by(l, cancel)
			began := time.Now()
			if err := <-ended; !errors.Is(err, end.with) || time.Since(began) > ttl/3 {
				t.Errorf("%s: ended with %v after %v", name, err, time.Since(began))
			}
			if l.held() {
				t.Errorf("%s: the lock is still held", name)
			}
			cancel()
		}
	})
}
