package node_test

import (
	"context"
	"errors"
	"log/slog"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/memnet"
)

// openIntercepted returns a node with one shard, and a client of that node.
func openIntercepted(t *testing.T, kinds []*grains.Kind, chain ...grains.Interceptor) (*node.Node, *client.Client) {
	t.Helper()
	return openServed(t, 1, kinds, chain...)
}

func openServed(t *testing.T, shards uint32, kinds []*grains.Kind, chain ...grains.Interceptor) (*node.Node, *client.Client) {
	t.Helper()
	return openServedIn(t, memnet.New(1, time.Millisecond), node.Config{Shards: shards, Kinds: kinds, Interceptors: chain}, node.Environment{})
}

func openServedIn(t *testing.T, network *memnet.Network, cfg node.Config, env node.Environment) (*node.Node, *client.Client) {
	t.Helper()
	cfg.Store = node.StoreMemory
	cfg.Listen = "10.0.0.1:7411"
	cfg.Insecure = true
	cfg.Logger = slog.New(slog.DiscardHandler)
	env.Bind = network.Host("10.0.0.1").Listen
	n, err := node.OpenIn(t.Context(), cfg, env)
	if err != nil {
		t.Fatal(err)
	}
	c, err := client.DialWith(t.Context(), n.GRPCAddr(), client.Options{Dial: network.Host("10.0.0.2").Dial})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		c.Close()
		_ = n.Close(context.Background())
	})
	return n, c
}

// TestConcurrentCallsKeepTheirMetadata makes calls that can share batches, some of them without metadata.
func TestConcurrentCallsKeepTheirMetadata(t *testing.T) {
	t.Parallel()
	who := grains.Write[int, string]("Door", "Who")
	door := grains.New("Door", grains.OnWrite(who, func(n *int, t *grains.Turn, _ int) (string, error) {
		*n++
		return t.Meta("name") + t.Caller().User, nil
	}))
	login := func(ctx context.Context, call grains.Call, next func(context.Context) error) error {
		return next(grains.WithUser(ctx, call.Meta["name"]))
	}
	for _, chain := range [][]grains.Interceptor{nil, {login}} {
		synctest.Test(t, func(t *testing.T) {
			_, c := openIntercepted(t, []*grains.Kind{door}, chain...)
			var all sync.WaitGroup
			for i := range 30 {
				all.Go(func() {
					ctx, name := t.Context(), ""
					if i%3 != 0 {
						name = strconv.Itoa(i)
						ctx = grains.WithMeta(ctx, "name", name)
					}
					want := strings.Repeat(name, 1+len(chain))
					for range 5 {
						if got, err := who.Call(ctx, c, "k", 0); got != want || err != nil {
							t.Errorf("got %q, %v, want %q", got, err, want)
						}
					}
				})
			}
			all.Wait()
		})
	}
}

// TestNextAfterAnInterceptorHasExited checks that next does nothing once its call has been answered,
// because the memory of that call may belong to another one by then.
func TestNextAfterAnInterceptorHasExited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		late := make(chan func() error, 1)
		_, c := openIntercepted(t, nil, func(ctx context.Context, _ grains.Call, next func(context.Context) error) error {
			late <- func() error { return next(context.WithoutCancel(ctx)) }
			runtime.Goexit()
			return nil
		})
		if _, err := c.Counter("k").Add(t.Context(), 1); !errors.Is(err, failure.Internal) {
			t.Errorf("the call returned %v, want INTERNAL", err)
		}
		if err := (<-late)(); !errors.Is(err, failure.HandlerFailed) {
			t.Errorf("next returned %v, want HANDLER_FAILED", err)
		}
	})
}

// TestCloseWaitsForInterceptors aborts a call whose interceptor needs some time to clean up.
func TestCloseWaitsForInterceptors(t *testing.T) {
	t.Parallel()
	for cleanup, waits := range map[time.Duration]bool{4 * time.Second: true, time.Minute: false} {
		synctest.Test(t, func(t *testing.T) {
			var returned atomic.Bool
			linger := func(ctx context.Context, _ grains.Call, next func(context.Context) error) error {
				<-ctx.Done()
				time.Sleep(cleanup)
				returned.Store(true)
				return next(ctx)
			}
			n, c := openIntercepted(t, nil, linger)
			go func() { _, _ = c.Counter("k").Get(t.Context()) }()
			time.Sleep(time.Second)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err := n.Close(ctx)
			if err == nil || returned.Load() != waits || strings.Contains(err.Error(), "an interceptor is still running") == waits {
				t.Errorf("with a cleanup of %v, Close returned %v; the interceptor has returned: %v", cleanup, err, returned.Load())
			}
			c.Close()
			time.Sleep(cleanup)
		})
	}
}
