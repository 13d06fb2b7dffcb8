package grains_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

func TestCloseLetsTasksFinish(t *testing.T) {
	t.Parallel()
	var (
		work  = grains.NewTask[time.Duration, int]("Test", "Work")
		begin = grains.Write[time.Duration, int]("Test", "Begin")
		count = grains.Write[int, int]("Test", "Count") // has a slow handler
	)
	for name, row := range map[string]struct {
		takes, timeout, closes, grace time.Duration
		runs                          int32
	}{
		"in time":                {5 * time.Second, 10 * time.Second, 5 * time.Second, 0, 1},
		"long timeout":           {50 * time.Second, time.Hour, 50 * time.Second, 0, 1},
		"too slow":               {9 * time.Second, 10 * time.Second, 8 * time.Second, 0, 2},
		"short grace":            {5 * time.Second, time.Hour, 2 * time.Second, 2 * time.Second, 2},
		"long grace":             {9 * time.Second, 10 * time.Second, 8 * time.Second, time.Hour, 2},
		"no timeout":             {5 * time.Second, 0, 5 * time.Second, 0, 1},
		"too slow, and no limit": {50 * time.Second, 0, grains.SlowLimit, 0, 2},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			var runs atomic.Int32
			k := grains.New("Test",
				grains.OnWrite(begin, func(_ *int, t *grains.Turn, d time.Duration) (int, error) { work.Start(t, d); return 0, nil }),
				grains.OnWrite(count, func(results *int, _ *grains.SlowTurn, _ int) (int, error) { return *results, nil }),
				grains.OnTask(work, func(t *grains.TaskTurn, d time.Duration) (int, error) {
					runs.Add(1)
					select {
					case <-time.After(d):
						return count.Call(t, t, "other", 0)
					case <-t.Done():
						return 0, nil // must not count as the task's result
					}
				}, func(results *int, _ *grains.Turn, r grains.Result[time.Duration, int]) error {
					*results++
					return r.Err
				}))
			store := durableStore()
			store.KeepOpen()
			open := func() *node.Node {
				n, err := node.OpenIn(t.Context(), node.Config{Store: node.StoreMemory, Shards: 1, TaskGrace: row.grace, Kinds: []*grains.Kind{k}}, node.Environment{Store: store})
				if err != nil {
					t.Fatal(err)
				}
				return n
			}
			first, ctx, began := open(), t.Context(), time.Now()
			if _, err := begin.Call(ctx, first, "k", row.takes); err != nil {
				t.Fatal(err)
			}
			if row.timeout != 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, row.timeout)
				defer cancel()
			}
			time.AfterFunc(time.Second, func() {
				_, slow := count.Call(t.Context(), first, "k", 0)
				_, start := begin.Call(t.Context(), first, "k", 55*time.Second) // runs only on the second node
				if slow != nil || start != nil {
					t.Errorf("while the node waits for the task, calls get %v and %v", slow, start)
				}
			})
			synctest.Wait()
			if err := first.Close(ctx); err != nil || time.Since(began).Round(time.Second) != row.closes {
				t.Errorf("Close returned %v after %v, want %v", err, time.Since(began), row.closes)
			}
			second := open()
			defer second.Close(t.Context())
			bubble.Pass(time.Minute)
			if results, err := count.Call(t.Context(), second, "k", 0); results != 2 || err != nil || runs.Load() != row.runs+1 {
				t.Errorf("got %d results from %d attempts, %v; want 2 from %d", results, runs.Load(), err, row.runs+1)
			}
		})
	}
}
