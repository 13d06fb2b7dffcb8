//go:build system

package deploy

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	engine "github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/workflow"
)

// openStalled opens a node with a blocked run, a dead job, a failing job, and a job that has been due for an hour. Its
// last kind only looks like a workflow, so its runs cannot be counted.
func openStalled(t *testing.T) *engine.Node {
	t.Helper()
	order, labels := workflow.New[int, int]("Order"), workflow.NewQueue[int, int]("Labels")
	mails := workflow.NewQueue[bool, int]("Mails")
	cfg := engine.Config{Store: engine.StoreMemory, Shards: 1, HTTP: "127.0.0.1:0", Kinds: []*grains.Kind{
		order.Kind(func(*workflow.Run, int) (int, error) { panic("a defect") }),
		labels.Kind(workflow.Limits{}, nil),
		mails.Kind(workflow.Limits{Retries: workflow.Retries{First: time.Millisecond}}, func(_ *workflow.Attempt, dies bool) (int, error) {
			if dies {
				return 0, workflow.Invalid
			}
			return 0, errors.New("the provider is down")
		}),
		grains.New("Odd",
			grains.OnRead(grains.Read[int, int]("Odd", "Get"), func(n *int, _ *grains.View, _ int) (int, error) { return *n, nil }),
			grains.OnIndex(grains.NewIndex[int, int]("Odd", "workflow_phase"), func(*int) []int { return nil })),
	}}
	var ahead atomic.Int64
	now := func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
	node, err := engine.OpenIn(t.Context(), cfg, engine.Environment{Now: now})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Close(context.Background()) })
	_, unstarted := order.Start.Call(t.Context(), node, "o1", 0)
	_, err = labels.Add.Call(t.Context(), node, "main", workflow.Job[int]{})
	_, dead := mails.Add.Call(t.Context(), node, "main", workflow.Job[bool]{Request: true})
	_, failing := mails.Add.Call(t.Context(), node, "main", workflow.Job[bool]{})
	if err := errors.Join(unstarted, err, dead, failing); err != nil {
		t.Fatal(err)
	}
	for jobs, err := range mails.Pending.Watch(t.Context(), node, "main", "") {
		if err != nil {
			t.Fatal(err)
		}
		if len(jobs) == 1 && jobs[0].Attempts > 3 {
			break
		}
	}
	ahead.Store(int64(time.Hour))
	return node
}
