package throttle

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestDelays(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		until := time.Now().Add(time.Hour)
		writes := Throttle{Pace: func() Pace {
			if time.Now().Before(until) {
				return Pace(time.Second)
			}
			return 0
		}}
		stop := make(chan struct{})
		want := func(what string, count, size int, delay time.Duration) {
			t.Helper()
			began := time.Now()
			for range count {
				writes.Wait(size, stop)
			}
			if took := time.Since(began); (took - delay).Abs() > minDelay {
				t.Errorf("%s took %v, want %v", what, took, delay)
			}
		}
		want("the first write", 1, PaceBytes, 0)
		want("large writes", 4, PaceBytes/2, 2*time.Second)
		want("a huge write", 1, 100*PaceBytes, maxDelay)
		want("a small write after it", 1, 100, 0)
		want("many small writes", PaceBytes/256, 256, time.Second)
		if got := writes.Share(); got < 0.2 || got > 0.25 {
			t.Errorf("the share is %v after 5 s", got)
		}
		until = time.Now().Add(100 * time.Millisecond)
		want("a write that outlasts the backlog", 1, PaceBytes, 100*time.Millisecond)
		until = time.Now().Add(time.Hour)
		close(stop)
		want("a canceled write", 1, PaceBytes, 0)
		time.Sleep(3 * time.Minute)
		if got := writes.Share(); got != 0 {
			t.Errorf("the share is %v at rest", got)
		}
	})
}
