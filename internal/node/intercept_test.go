package node_test

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/memnet"
)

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
			network := memnet.New(1, time.Millisecond)
			n, err := node.OpenIn(t.Context(), node.Config{
				Store: node.StoreMemory, Shards: 1, Listen: "10.0.0.1:7411", Interceptors: []grains.Interceptor{linger}, Logger: slog.New(slog.DiscardHandler),
			}, node.Environment{Bind: network.Host("10.0.0.1").Listen})
			if err != nil {
				t.Fatal(err)
			}
			c, err := client.DialWith(t.Context(), n.GRPCAddr(), client.Options{Dial: network.Host("10.0.0.2").Dial})
			if err != nil {
				t.Fatal(err)
			}
			go func() { _, _ = c.Counter("k").Get(t.Context()) }()
			time.Sleep(time.Second)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err = n.Close(ctx)
			if err == nil || returned.Load() != waits || strings.Contains(err.Error(), "an interceptor is still running") == waits {
				t.Errorf("with a cleanup of %v, Close returned %v; the interceptor has returned: %v", cleanup, err, returned.Load())
			}
			c.Close()
			time.Sleep(cleanup)
		})
	}
}
