package workflow_test

import (
	"context"
	"flag"
	"log/slog"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

var (
	measuredWork  = flag.String("work", "", "what TestInstructions performs: step, long-step, job or lease")
	measuredCount = flag.Int("works", 0, "the number of steps or jobs in TestInstructions, a multiple of 960")
)

// TestInstructions is the load that scripts/instructions.sh measures. It runs in virtual time, so that the count does
// not depend on the speed of the machine. A step belongs to a run of 3 steps, and a long-step to one of 30.
func TestInstructions(t *testing.T) {
	if *measuredWork == "" {
		t.Skip("scripts/instructions.sh runs this test")
	}
	const callers = 32
	flow, step := workflow.New[int, int]("Flow"), workflow.NewStep[int, int]("Step")
	jobs, leases := workflow.NewQueue[int, int]("Jobs"), workflow.NewQueue[int, int]("Leases")
	synctest.Test(t, func(t *testing.T) {
		ctx, performed := t.Context(), make(chan int, *measuredCount)
		perform := func(_ *workflow.Attempt, n int) (int, error) {
			performed <- n
			return n, nil
		}
		function := func(w *workflow.Run, steps int) (last int, err error) {
			for i := 0; i < steps && err == nil; i++ {
				last, err = step.Do(w.Scope(i), i)
			}
			return last, err
		}
		node, err := quern.Open(ctx, quern.Config{Store: quern.StoreMemory, Shards: 2, Logger: slog.New(slog.DiscardHandler), Kinds: []*grains.Kind{
			flow.Kind(function, workflow.OnStep(step, perform)), jobs.Kind(workflow.Limits{}, perform), leases.Kind(workflow.Limits{}, nil),
		}})
		if err != nil {
			t.Fatal(err)
		}
		defer node.Close(context.WithoutCancel(ctx))
		must := func(_ any, err error) {
			if err != nil {
				t.Error(err)
			}
		}
		size := map[string]int{"step": 3, "long-step": 30, "job": 1, "lease": 1}[*measuredWork]
		begin := func(n int) {
			switch *measuredWork {
			case "job":
				must(jobs.Add.Call(ctx, node, "main", workflow.Job[int]{Request: n}))
			case "lease":
				must(leases.Add.Call(ctx, node, "main", workflow.Job[int]{Request: n}))
				taken, _ := leases.Take.Call(ctx, node, "main", workflow.Take{})
				for _, lease := range taken {
					must(leases.Finish.Call(ctx, node, "main", workflow.Outcome[int]{Token: lease.Token}))
					performed <- n
				}
			default:
				must(flow.Start.Call(ctx, node, strconv.Itoa(n), size))
			}
		}
		numbers := make(chan int)
		defer close(numbers)
		for range callers { // a goroutine for each call would add the growth of its stack to the count
			go func() {
				for n := range numbers {
					begin(n)
				}
			}()
		}
		for first := 0; first*size < *measuredCount; first += callers {
			for i := range callers {
				numbers <- first + i
			}
			for range callers * size {
				select {
				case <-performed:
				case <-time.After(time.Minute):
					t.Fatal("a step or a job is missing")
				}
			}
			synctest.Wait()
		}
	})
}
