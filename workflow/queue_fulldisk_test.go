package workflow_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/workflow"
)

func TestQueueSwitchesWorkOnAFullDisk(t *testing.T) {
	t.Parallel()
	for _, producers := range []int{0, 8} {
		t.Run(fmt.Sprint(producers, " producers"), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { testSwitchesOnAFullDisk(t, producers) })
		})
	}
}

func testSwitchesOnAFullDisk(t *testing.T, producers int) {
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	q, store := workflow.NewQueue[int, int]("Jobs"), faultstore.Durable(1)
	kind := q.Kind(workflow.Limits{}, func(*workflow.Attempt, int) (int, error) { return 0, grains.Later(time.Hour) })
	cfg := node.Config{Node: "test", Store: node.StoreMemory, Shards: 1, Kinds: []*grains.Kind{kind}, Logger: slog.New(slog.DiscardHandler)}
	n, err := node.OpenIn(t.Context(), cfg, node.Environment{Store: store})
	must(n, err)
	defer func() { must(nil, n.Close(t.Context())) }()
	must(q.Pause.Call(t.Context(), n, "0", true))
	must(q.Add.Call(t.Context(), n, "0", workflow.Job[int]{}))

	store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		time.Sleep(time.Millisecond)
		if storage.IsShrinking(c.Context) {
			return c.Do()
		}
		return slices.Repeat([]storage.Verdict{{Status: storage.Refused, Err: storage.ErrFull}}, len(c.Batches))
	})
	defer store.OnCommit(nil)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	var load sync.WaitGroup
	defer load.Wait()
	defer cancel()
	for i := range producers {
		load.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(time.Duration(100+i) * time.Microsecond) {
				_, _ = q.Add.Call(ctx, n, fmt.Sprint(i%4), workflow.Job[int]{})
			}
		})
	}
	for _, key := range []string{"0", "idle"} {
		for _, paused := range []bool{false, true} {
			time.Sleep(5 * time.Millisecond)
			must(q.Pause.Call(ctx, n, key, paused))
		}
		must(q.SetLimit.Call(ctx, n, key, workflow.Override{Limit: &workflow.Limit{}}))
		// The rollback of this write makes the node read the queue from the store.
		if _, err := q.Add.Call(ctx, n, key, workflow.Job[int]{}); !errors.Is(err, failure.Overloaded) {
			t.Errorf("%s: adding a job got %v", key, err)
		}
		if info, err := q.Describe.Call(ctx, n, key, struct{}{}); err != nil || !info.Paused {
			t.Errorf("%s: got %+v, %v", key, info, err)
		}
	}
}
