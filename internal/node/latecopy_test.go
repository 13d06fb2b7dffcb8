package node_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/memnet"
)

// TestLateCopyOfACallThatGotSlow breaks the connection while the first copy of a call is on its way. The second
// copy gets SLOW, so the client sends a third under another number. The first copy arrives when it need not wait.
func TestLateCopyOfACallThatGotSlow(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		slowCallDelay time.Duration
		earlierCall   bool // keeps the slow call from reporting the first number as settled
	}{
		"before the slow call":                       {slowCallDelay: 5 * time.Second},
		"after the slow call":                        {},
		"after the slow call, behind an earlier one": {earlierCall: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				fill := grains.Write[int, int]("Shelf", "Fill")
				take := grains.Write[int, int]("Shelf", "Take") // the client does not know that it waits
				shelves := grains.New("Shelf",
					grains.OnWrite(fill, func(stock *int, _ *grains.Turn, n int) (int, error) {
						*stock += n
						return *stock, nil
					}),
					grains.OnWrite(grains.Write[int, int]("Shelf", "Take").Waits(), func(stock *int, t *grains.Turn, n int) (int, error) {
						if *stock < n {
							return 0, t.Wait("", time.Hour)
						}
						*stock -= n
						return n, nil
					}))
				var copies atomic.Int32
				delay := func(ctx context.Context, call grains.Call, next func(context.Context) error) error {
					switch {
					case call.Key == "earlier":
						time.Sleep(10 * time.Second)
					case call.Method == "Take":
						time.Sleep(map[int32]time.Duration{1: 3 * time.Second, 3: test.slowCallDelay}[copies.Add(1)])
					}
					return next(context.WithoutCancel(ctx))
				}
				network := memnet.New(1, time.Millisecond)
				cfg := node.Config{Shards: 1, Kinds: []*grains.Kind{shelves}, Interceptors: []grains.Interceptor{delay}}
				n, c := openServedIn(t, network, cfg, node.Environment{})

				if test.earlierCall {
					go func() { _, _ = fill.Call(t.Context(), c, "earlier", 1) }()
					synctest.Wait()
				}
				go func() {
					time.Sleep(100 * time.Millisecond)
					network.Reset("10.0.0.1", "10.0.0.2")
					time.Sleep(2 * time.Second)
					if _, err := fill.Call(t.Context(), n, "k", 10); err != nil {
						t.Error(err)
					}
				}()
				if got, err := take.Call(t.Context(), c, "k", 1); err != nil || got != 1 {
					t.Errorf("the call has got %d, %v; want 1", got, err)
				}

				time.Sleep(time.Minute)
				if got := copies.Load(); got != 3 {
					t.Errorf("the call was sent %d times, want 3", got)
				}
				if stock, err := fill.Call(t.Context(), n, "k", 0); err != nil || stock != 9 {
					t.Errorf("the stock is %d, %v; want 9", stock, err)
				}
			})
		})
	}
}
