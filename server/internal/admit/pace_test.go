package admit

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// TestRefusedAreHeldBack checks that denied requests are answered at a limited rate across all
// clients. If there are only a few denials, they must be answered without delay.
func TestRefusedAreHeldBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := new(Control)
		refuse := func(calls, operations int) time.Duration {
			began := time.Now()
			var all sync.WaitGroup
			for range calls {
				all.Go(func() { c.slowDown(t.Context()) })
			}
			all.Go(func() { time.Sleep(c.Denied(operations)) })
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
