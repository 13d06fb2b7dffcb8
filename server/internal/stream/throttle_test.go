package stream

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/server/internal/admit"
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
				g := new(Service)
				g.streams.Store(int64(c.hasty + c.others))
				began := time.Now()
				var all sync.WaitGroup
				for range c.hasty {
					all.Go(func() {
						s := &stream{service: g, frames: silent{}}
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

func TestDenialsPauseTheReader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &stream{service: New(Config{Control: new(admit.Control)}), frames: silent{}}
		s.denied = 1000
		began := time.Now()
		s.throttleRefused()
		s.throttleRefused()
		if took, want := time.Since(began), 100*time.Millisecond; took != want {
			t.Errorf("paused for %v, want %v", took, want)
		}
	})
}
