package node_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// delayLateCalls acts like a slow connection for the calls that have a lateContext: they arrive after 3 s, even if
// their callers have given up.
func delayLateCalls(ctx context.Context, call grains.Call, next func(context.Context) error) error {
	if call.Meta["late"] != "" {
		time.Sleep(3 * time.Second)
	}
	return next(context.WithoutCancel(ctx))
}

func lateContext(t *testing.T) context.Context {
	t.Helper()
	return grains.WithMeta(t.Context(), "late", "yes")
}

// TestReleaseOvertakesAnAbandonedRequest delays a request for a lock until its caller has given up and released
// the lock. An earlier request of the same client is delayed too, and must still succeed.
func TestReleaseOvertakesAnAbandonedRequest(t *testing.T) {
	t.Parallel()
	for name, wait := range map[string]time.Duration{"waiting": time.Minute, "not waiting": -1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				_, c := openIntercepted(t, nil, delayLateCalls)
				options := handles.LockOptions{Owner: "a", TTL: time.Hour, Wait: wait}
				go func() { _, _ = c.Lock("wanted").Grant(lateContext(t), options) }()
				synctest.Wait()

				ctx, cancel := context.WithTimeout(lateContext(t), time.Second)
				defer cancel()
				if _, err := c.Lock("abandoned").Grant(ctx, options); !errors.Is(err, failure.DeadlineExceeded) {
					t.Fatalf("the request has got %v, want DEADLINE_EXCEEDED", err)
				}
				if err := c.Lock("abandoned").ReleaseOwner(t.Context(), "a"); !errors.Is(err, failure.NotHolder) {
					t.Fatalf("the release has got %v, want NOT_HOLDER", err)
				}

				time.Sleep(time.Minute)
				for key, want := range map[string]int{"wanted": 1, "abandoned": 0} {
					if info, err := c.Lock(key).Get(t.Context()); err != nil || len(info.Holders) != want {
						t.Errorf("the %s lock has the holders %v, %v; want %d", key, info.Holders, err, want)
					}
				}
			})
		})
	}
}

// TestReleaseOvertakesAnAbandonedStraggler lets the window of the session pass the delayed request first.
func TestReleaseOvertakesAnAbandonedStraggler(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, c := openIntercepted(t, nil, delayLateCalls)
		options := handles.LockOptions{Owner: "a", TTL: time.Hour, Wait: time.Minute}
		ctx, cancel := context.WithTimeout(lateContext(t), 2*time.Second)
		defer cancel()
		var all sync.WaitGroup
		all.Go(func() { _, _ = c.Lock("k").Grant(ctx, options) })
		synctest.Wait()
		for i := range 1030 {
			if i == 1000 {
				time.Sleep(100 * time.Millisecond) // the end of a larger burst would get its locks without numbers for waits
			}
			all.Go(func() {
				if _, err := c.Lock(fmt.Sprint("{k}", i)).Grant(t.Context(), options); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		if err := c.Lock("k").ReleaseOwner(t.Context(), "a"); !errors.Is(err, failure.NotHolder) {
			t.Fatalf("the release has got %v, want NOT_HOLDER", err)
		}

		time.Sleep(time.Minute)
		if info, err := c.Lock("k").Get(t.Context()); err != nil || len(info.Holders) != 0 {
			t.Errorf("the lock has the holders %v, %v; want none", info.Holders, err)
		}
	})
}

// TestAbandonedCallLeavesALaterHoldAlone delays a call until its caller has given up and acquired the lock again.
func TestAbandonedCallLeavesALaterHoldAlone(t *testing.T) {
	t.Parallel()
	for name, late := range map[string]func(context.Context, handles.Lock) error{
		"release": func(ctx context.Context, l handles.Lock) error { return l.ReleaseOwner(ctx, "a") },
		"shorter lease": func(ctx context.Context, l handles.Lock) error {
			_, err := l.Grant(ctx, handles.LockOptions{Owner: "a", TTL: time.Second})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				_, c := openIntercepted(t, nil, delayLateCalls)
				lock := c.Lock("k")
				ctx, cancel := context.WithTimeout(lateContext(t), time.Second)
				defer cancel()
				if err := late(ctx, lock); !errors.Is(err, failure.DeadlineExceeded) {
					t.Fatalf("the call has got %v, want DEADLINE_EXCEEDED", err)
				}
				if g, err := lock.Grant(t.Context(), handles.LockOptions{Owner: "a", TTL: time.Hour}); err != nil || !g.Held {
					t.Fatalf("the next request has got %+v, %v", g, err)
				}

				time.Sleep(time.Minute)
				if info, err := lock.Get(t.Context()); err != nil || len(info.Holders) != 1 {
					t.Errorf("the lock has the holders %v, %v; want one", info.Holders, err)
				}
			})
		})
	}
}
