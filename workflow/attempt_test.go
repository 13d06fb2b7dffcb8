package workflow_test

import (
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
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

func TestARunWaitsOutARefusalWithADelay(t *testing.T) {
	t.Parallel()
	pass := grains.Write[time.Time, none]("Gate", "Pass")
	gates := grains.New("Gate", grains.OnWrite(pass, func(_ *none, t *grains.Turn, opens time.Time) (none, error) {
		if t.Now().Before(opens) {
			return none{}, closed.Refuse("").After(opens.Sub(t.Now()))
		}
		return none{}, nil
	}))
	step := workflow.NewStep[time.Time, none]("Pass")
	var began time.Time
	w := grainstest.New(t, gates, order.Kind(func(w *workflow.Run, _ int) (string, error) {
		_, call := workflow.Call(w, pass, "g", began.Add(time.Hour))
		txn := workflow.Transact(w, "txn", "g", func(txn *handles.Txn) { pass.In(txn, "g", began.Add(2*time.Hour)) })
		_, last := step.Do(w, began.Add(3*time.Hour))
		return "passed", errors.Join(call, txn, last)
	}, workflow.OnStep(step, func(a *workflow.Attempt, opens time.Time) (none, error) { return pass.Call(a, a, "g", opens) })))
	began = w.Now()
	do(t, w, order.Start, "o", 0)
	w.Advance(3*time.Hour - time.Second)
	wantRun(t, w, workflow.Running, "")
	w.Advance(time.Second)
	wantRun(t, w, workflow.Succeeded, "passed")
}
