package workflow_test

import (
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/workflow"
)

func TestBatchOfAStepIsAppliedOnce(t *testing.T) {
	t.Parallel()
	attempts := 0
	step := func(a *workflow.Attempt, _ string) (string, error) {
		attempts = a.Attempt()
		batch := handles.NewBatch(a)
		for delta := range int64(10) {
			batch.CounterAdd("sum", delta)
		}
		if err := batch.Do(a); err != nil {
			t.Errorf("attempt %d: %v", a.Attempt(), err)
		}
		if a.Attempt() == 1 {
			return "", errors.New("the first attempt fails after its writes")
		}
		return "", nil
	}
	r := newQueueRig(t, chores.KindFor(workflow.Limits{}, errand), errands(step))
	r.add("a1")
	r.Advance(time.Minute)
	sum, err := handles.NewCounter(r, "sum").Get(t.Context())
	if attempts < 2 || sum != 45 || err != nil {
		t.Errorf("after %d attempts, the sum is %d, %v; want a retry and 45", attempts, sum, err)
	}
}
