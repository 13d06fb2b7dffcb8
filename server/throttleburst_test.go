package server

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/wire"
)

// silent is a transport without a client.
type silent struct{ wire.Stream }

func (silent) Context() context.Context { return context.Background() }

// TestHaste sends 1,000 back-to-back frames per stream. If the node has other streams, all but a
// stream's first 50 frames must be throttled. Several throttled streams must share one rate limit.
// A client that pauses between frames is not throttled.
func TestHaste(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name          string
		hasty, others int
		between, want time.Duration
	}{
		{"alone", 1, 0, 0, 0},
		{"beside another", 1, 1, 0, 38 * time.Millisecond},
		{"four of them", 4, 0, 0, 152 * time.Millisecond},
		{"a frame in a round trip", 1, 1, 20 * time.Microsecond, 20 * time.Millisecond},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := &grainService{bursts: spacing{pause: burstPause, most: burstPauseMax}}
				g.streams.Store(int64(c.hasty + c.others))
				began := time.Now()
				var all sync.WaitGroup
				for range c.hasty {
					all.Go(func() {
						s := &stream{grains: g, frames: silent{}}
						for range 1000 {
							time.Sleep(c.between)
							s.now = time.Now()
							s.throttleBurst()
						}
					})
				}
				all.Wait()
				if took := time.Since(began); took != c.want {
					t.Errorf("read in %v, want %v", took, c.want)
				}
			})
		})
	}
}

// TestRefusedAreHeldBack checks that denied requests are answered at a limited rate across all
// clients. If there are only a few denials, they must be answered without delay.
func TestRefusedAreHeldBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &core{refusals: &spacing{pause: refusalPause, most: refusalPauseMax}}
		refuse := func(calls, operations int) time.Duration {
			began := time.Now()
			var all sync.WaitGroup
			for range calls {
				all.Go(func() { c.slowDown(t.Context()) })
			}
			all.Go(func() {
				s := &stream{grains: &grainService{core: c}, frames: silent{}}
				s.denied = operations
				s.throttleRefused()
			})
			all.Wait()
			return time.Since(began)
		}
		for _, q := range []struct {
			calls, operations int
			want              time.Duration
		}{{0, 0, 0}, {1, 0, 2 * time.Millisecond}, {100, 0, 200 * time.Millisecond}, {0, 1000, 100 * time.Millisecond}, {100, 4096, 609600 * time.Microsecond}, {10_000, 0, time.Second}} {
			if took := refuse(q.calls, q.operations); took != q.want {
				t.Errorf("%d calls and %d operations of a stream took %v, want %v", q.calls, q.operations, took, q.want)
			}
		}
	})
}
