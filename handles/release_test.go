package handles_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// flakyLink leads to a lockNode. Like a node or a client, it sends nothing for a context that has ended.
type flakyLink struct {
	node *lockNode

	mu   sync.Mutex
	down bool
	// stuck has the requests that were sent while the link was down. Their callers got no reply.
	stuck []*handles.Operation
}

func newFlakyLink() *flakyLink { return &flakyLink{node: newLockNode(1, false)} }

func (f *flakyLink) Invoke(ctx context.Context, op *handles.Operation) error {
	if ctx.Err() != nil {
		return failure.Wrap(ctx.Err(), failure.Canceled, "not sent")
	}
	f.mu.Lock()
	down := f.down
	if down {
		f.stuck = append(f.stuck, &handles.Operation{Request: proto.Clone(op.Request), Reply: proto.Clone(op.Reply)})
	}
	f.mu.Unlock()
	if !down {
		return f.node.run(ctx, op)
	}
	select {
	case <-ctx.Done():
		return failure.Wrap(ctx.Err(), failure.Canceled, "gave up")
	case <-time.After(3 * time.Second):
		return failure.New(failure.OutcomeUnknown, "the connection broke")
	}
}

// setDown breaks or repairs the link, and returns the requests that have got stuck so far.
func (f *flakyLink) setDown(down bool) []*handles.Operation {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.down = down
	return f.stuck
}

func (f *flakyLink) holders(t *testing.T) []handles.LockHolder {
	t.Helper()
	info, err := handles.NewLock(f.node, "k").Get(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return info.Holders
}

// handlerLink is a flakyLink as a handler sees it.
type handlerLink struct{ *flakyLink }

func (handlerLink) ID() string { return "task" }

// acquirer acquires the lock k for an hour.
type acquirer func(*testing.T, *flakyLink) *handles.Lease

func acquireAs(owner string, inHandler bool) acquirer {
	return func(t *testing.T, f *flakyLink) *handles.Lease {
		t.Helper()
		lock := handles.NewLock(f, "k")
		if inHandler {
			lock = handles.NewLock(handlerLink{f}, "k")
		}
		lease, err := lock.Acquire(t.Context(), handles.LockOptions{Owner: owner, TTL: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		return lease
	}
}

// forEachOwner runs a test in a bubble for each sort of owner.
func forEachOwner(t *testing.T, test func(t *testing.T, acquire acquirer, random bool)) {
	t.Helper()
	for name, acquire := range map[string]acquirer{"random": acquireAs("", false), "named": acquireAs("me", false), "handler": acquireAs("", true)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { test(t, acquire, name == "random") })
		})
	}
}

func endedContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	return ctx
}

func TestReleaseAndLeaveWithAnEndedContext(t *testing.T) {
	t.Parallel()
	forEachOwner(t, func(t *testing.T, acquire acquirer, _ bool) {
		t.Helper()
		f := newFlakyLink()
		lease := acquire(t, f)
		if err := lease.Leave(endedContext(t), 5*time.Hour); err != nil || f.holders(t)[0].TTL != 5*time.Hour {
			t.Errorf("Leave: %v, and the holders are %v", err, f.holders(t))
		}
		if err := lease.Release(endedContext(t)); err != nil || len(f.holders(t)) > 0 {
			t.Errorf("Release: %v, and the holders are %v", err, f.holders(t))
		}
	})
}

func TestReleaseWhoseContextEndsMeanwhile(t *testing.T) {
	t.Parallel()
	forEachOwner(t, func(t *testing.T, acquire acquirer, _ bool) {
		t.Helper()
		f := newFlakyLink()
		lease := acquire(t, f)
		f.setDown(true)
		time.AfterFunc(time.Millisecond, func() { f.setDown(false) })
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		if err := lease.Release(ctx); err != nil || len(f.holders(t)) > 0 {
			t.Errorf("Release: %v, and the holders are %v", err, f.holders(t))
		}
	})
}

func TestReleaseContinuesOnlyForARandomOwner(t *testing.T) {
	t.Parallel()
	forEachOwner(t, func(t *testing.T, acquire acquirer, random bool) {
		t.Helper()
		f := newFlakyLink()
		lease := acquire(t, f)
		f.setDown(true)
		began := time.Now()
		if err := lease.Release(endedContext(t)); err == nil || time.Since(began) != 2*time.Second {
			t.Errorf("Release returned %v after %v", err, time.Since(began))
		}
		time.Sleep(20 * time.Second)
		f.setDown(false)
		time.Sleep(5 * time.Second)
		if free := len(f.holders(t)) == 0; free != random {
			t.Errorf("the holders are %v", f.holders(t))
		}
		if err := lease.Release(t.Context()); err != nil || len(f.holders(t)) > 0 {
			t.Errorf("the second Release: %v, and the holders are %v", err, f.holders(t))
		}
	})
}

func TestLateReleaseSparesTheNextHold(t *testing.T) {
	t.Parallel()
	forEachOwner(t, func(t *testing.T, acquire acquirer, random bool) {
		t.Helper()
		f := newFlakyLink()
		first := acquire(t, f)
		f.setDown(true)
		if err := first.Release(t.Context()); !errors.Is(err, failure.OutcomeUnknown) {
			t.Fatalf("Release: %v", err)
		}
		synctest.Wait()
		late := f.setDown(false)
		if random {
			acquire = acquireAs(first.Owner(), false)
		}
		second := acquire(t, f)
		for _, op := range late {
			_ = f.node.run(t.Context(), op)
		}
		time.Sleep(time.Minute)
		if err := second.Release(t.Context()); err != nil || len(late) == 0 {
			t.Errorf("after %d late releases, the next hold ends with %v", len(late), err)
		}
	})
}

// A program may close its client as soon as Acquire has returned.
func TestFailedAcquireHasReleasedWhenItReturns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFlakyLink()
		lossy := invokerFunc(func(ctx context.Context, op *handles.Operation) error {
			time.Sleep(time.Millisecond)
			err := f.Invoke(ctx, op)
			if op.Method == invoke.LockAcquire {
				return failure.New(failure.Canceled, "the reply came too late")
			}
			return err
		})
		if _, err := handles.NewLock(lossy, "k").Acquire(t.Context(), handles.LockOptions{}); err == nil || len(f.holders(t)) > 0 {
			t.Errorf("Acquire: %v, and the holders are %v", err, f.holders(t))
		}
		time.Sleep(time.Second)
	})
}

type invokerFunc func(context.Context, *handles.Operation) error

func (f invokerFunc) Invoke(ctx context.Context, op *handles.Operation) error { return f(ctx, op) }
