package node_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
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

// TestHandoffCostsTheSameAfterManyLaterWaits lets one call wait while the later waits of its client end in each way.
func TestHandoffCostsTheSameAfterManyLaterWaits(t *testing.T) {
	t.Parallel()
	for name, later := range map[string]func(context.Context, *client.Client){
		"abandoned": func(ctx context.Context, c *client.Client) {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, _ = c.Lock("hot").Grant(ctx, handles.LockOptions{Owner: "later", TTL: time.Hour, Wait: time.Hour})
		},
		"timed out": func(ctx context.Context, c *client.Client) {
			_, _ = c.Lock("hot").Grant(ctx, handles.LockOptions{Owner: "later", TTL: time.Hour, Wait: time.Second})
		},
		"served": func(ctx context.Context, c *client.Client) {
			_, _ = c.Lock("other").Grant(ctx, handles.LockOptions{Owner: "later", TTL: time.Hour, Wait: time.Hour})
		},
	} {
		if none, many := handoffBytes(t, 0, later), handoffBytes(t, 900, later); many > none+1000 {
			t.Errorf("a handoff writes %d bytes after 900 later waits were %s, but %d after none", many, name, none)
		}
	}
}

func handoffBytes(t *testing.T, waits int, later func(context.Context, *client.Client)) int64 {
	t.Helper()
	var written atomic.Int64
	synctest.Test(t, func(t *testing.T) {
		store := faultstore.Durable(1)
		_, c := openServedIn(t, node.Config{Shards: 1}, node.Environment{Store: store})
		grant := func(owner string) error {
			_, err := c.Lock("hot").Grant(t.Context(), handles.LockOptions{Owner: owner, TTL: time.Hour, Wait: time.Hour})
			return err
		}
		if err := grant("first"); err != nil {
			t.Fatal(err)
		}
		next := make(chan error)
		go func() { next <- grant("second") }()
		time.Sleep(time.Second)
		for range waits {
			later(t.Context(), c)
		}
		time.Sleep(time.Second)

		store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			for _, one := range c.Batches[0].Records {
				written.Add(int64(len(one.Key) + len(one.Value)))
			}
			return c.Do()
		})
		if err := errors.Join(c.Lock("hot").ReleaseOwner(t.Context(), "first"), <-next); err != nil {
			t.Error(err)
		}
		store.OnCommit(nil)
	})
	return written.Load()
}
