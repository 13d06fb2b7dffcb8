package hangs_test

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/actors/internal/isolation/hangs"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

type account struct{ spins bool }

//go:noinline
func (a account) Pay(ctx context.Context) {
	for a.spins && ctx.Err() == nil {
	}
	<-ctx.Done()
}

// TestHangAmongManyGoroutines also runs a healthy handler that does the opposite of the one that hangs.
func TestHangAmongManyGoroutines(t *testing.T) {
	for name, spins := range map[string]bool{"waits": false, "spins": true} {
		t.Run(name, func(t *testing.T) {
			var all sync.WaitGroup
			t.Cleanup(all.Wait)
			ctx := t.Context()
			for range 2_100 {
				all.Go(func() { <-ctx.Done() })
			}
			hung := &worker{func() { account{spins}.Pay(ctx) }}
			healthy := &worker{func() { account{true}.Pay(ctx) }}
			if spins {
				healthy.work = func() { <-ctx.Done() }
			}
			all.Go(hung.run)
			all.Go(healthy.run)

			poll.Within(t, time.Minute, "the report names the hang, and whether it spins", func() bool {
				var log strings.Builder
				n := hangs.New(hangs.Config{Log: slog.New(slog.NewTextHandler(&log, nil)), Processors: 1})
				n.Abandon(new(hangs.Run), hangs.Hang{Handler: pay, Key: "a", Func: ".(*worker).run", Receiver: hung})
				if strings.Contains(log.String(), `stack="goroutine `) {
					t.Fatal("all goroutines were stopped for a dump")
				}
				return strings.Contains(log.String(), "account.Pay") && n.Reports()[0].Spins == spins
			})
		})
	}
}
