package workflow_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/workflow"
)

// TestWatchOfAnIdleRunIsIdle checks that the cache's fields in a run's state cause no reruns of a query method.
func TestWatchOfAnIdleRunIsIdle(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		flow := workflow.New[int, int]("Idle")
		phase := grains.Read[struct{}, workflow.Phase]("Overview", "Phase")
		var runs atomic.Int64
		w := grainstest.New(t,
			flow.Kind(func(_ *workflow.Run, in int) (int, error) { return in, nil }),
			grains.New("Overview", grains.OnQuery(phase, func(_ *int, q *grains.Query, _ struct{}) (workflow.Phase, error) {
				runs.Add(1)
				status, err := flow.Status.Call(q, q, "k", struct{}{})
				return status.Phase, err
			})),
		)
		if _, err := flow.Start.Call(t.Context(), w, "k", 1); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		go func() {
			for _, err := range phase.Watch(t.Context(), w, "all", struct{}{}) {
				if err != nil && t.Context().Err() == nil {
					t.Error(err)
				}
			}
		}()
		bubble.Pass(2 * time.Second)
		before := runs.Load()
		bubble.Pass(10 * time.Second)
		if after := runs.Load(); before == 0 || after > before {
			t.Errorf("the query method had run %d times, and 10 s later %d times", before, after)
		}
	})
}
