package workers

import (
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// TestWorkers checks that workers run every job once, even while idle workers are being trimmed.
// The workers must leave no goroutine behind, or the synctest bubble fails.
func TestWorkers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const jobs = 20_000
		var (
			w   Pool
			ran atomic.Int64
		)
		late := make(chan struct{})
		for i := range jobs {
			w.Schedule(func() {
				ran.Add(1)
				switch i % 100 {
				case 0:
					runtime.Goexit()
				case 1:
					<-late
				case 2, 3, 4:
					w.Trim()
				default:
				}
			})
			runtime.Gosched()
		}
		synctest.Wait()
		w.Trim()
		if ran.Load() != jobs || w.Kept() > jobs/100 {
			t.Errorf("%d jobs have run, and %d workers are kept for %d that wait", ran.Load(), w.Kept(), jobs/100)
		}
		w.Close()
		close(late)
	})
}
