package node_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// TestReleaseOvertakesAnAbandonedRequest delays a request for a lock until its caller has given up and released
// the lock. An earlier request of the same client is delayed too, and must still succeed.
func TestReleaseOvertakesAnAbandonedRequest(t *testing.T) {
	t.Parallel()
	delay := func(ctx context.Context, call grains.Call, next func(context.Context) error) error {
		if call.Method == "Acquire" {
			time.Sleep(3 * time.Second)
		}
		return next(context.WithoutCancel(ctx))
	}
	for name, wait := range map[string]time.Duration{"waiting": time.Minute, "not waiting": -1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				_, c := openIntercepted(t, nil, delay)
				options := handles.LockOptions{Owner: "a", TTL: time.Hour, Wait: wait}
				go func() { _, _ = c.Lock("wanted").Grant(t.Context(), options) }()
				synctest.Wait()

				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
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
