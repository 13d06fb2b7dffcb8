package grains_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// storedResults counts the results that a store keeps under idempotency keys.
func storedResults(t *testing.T, store storage.Store) (n int) {
	t.Helper()
	synctest.Wait()
	for shard := range store.Info().Shards {
		if err := store.Scan(t.Context(), shard, []byte("o"), []byte("p"), func(_, _ []byte) bool { n++; return true }); err != nil {
			t.Fatal(err)
		}
	}
	return n
}

func TestWritesThroughAfreshStoreOnlyTheResultsThatARetryNeeds(t *testing.T) {
	t.Parallel()
	var (
		begin  = grains.Write[int, int]("Chat", "Begin")
		emit   = grains.Write[int, int]("Chat", "Emit")
		report = grains.Write[int, int]("Chat", "Report").Repeatable()
		ponder = grains.Write[int, int]("Chat", "Ponder")
		think  = grains.NewTask[int, int]("Chat", "Think")
	)
	for name, row := range map[string]struct {
		method grains.WriteMethod[int, int]
		key    string
		want   int
	}{
		"own grain":          {emit, "own", 0},
		"repeatable":         {report, "other", 0},
		"own and repeatable": {report, "own", 0},
		"other grain":        {emit, "other", 1},
		"slow":               {ponder, "own", 1},
		"own key":            {report.IdempotencyKey("mine"), "own", 1},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
				attempts := make(chan *grains.TaskTurn, 1)
				add := func(sum *int, _ *grains.Turn, n int) (int, error) { *sum += n; return *sum, nil }
				n.Deploy(grains.New("Chat",
					grains.OnWrite(emit, add), grains.OnWrite(report, add),
					grains.OnWrite(ponder, func(_ *int, _ *grains.SlowTurn, n int) (int, error) { return n, nil }),
					grains.OnWrite(begin, func(_ *int, t *grains.Turn, _ int) (int, error) {
						think.Start(t, 0, grains.Named("think"))
						return 0, nil
					}),
					grains.OnTask(think, func(t *grains.TaskTurn, _ int) (int, error) {
						attempts <- t
						<-t.Done()
						return 0, t.Err()
					}, func(*int, *grains.Turn, grains.Result[int, int]) error { return nil })))
				restart := func() *grains.TaskTurn {
					if _, err := begin.Call(t.Context(), n, "own", 0); err != nil {
						t.Fatal(err)
					}
					return <-attempts
				}
				a := restart()
				if sum, err := row.method.Call(a, a.Afresh(), row.key, 1); sum != 1 || err != nil {
					t.Fatalf("the write got %d, %v", sum, err)
				}
				if got := storedResults(t, n.Store); got != row.want {
					t.Errorf("the store has %d results, want %d", got, row.want)
				}
				restart()
				_, err := row.method.Call(t.Context(), a.Afresh(), "own", 1)
				if name != "own key" && !errors.Is(err, failure.FencedToken) {
					t.Errorf("the write of a canceled task got %v, want FENCED_TOKEN", err)
				}
			})
		})
	}
}

// A node of 0.10.0 fences only the writes that have idempotency keys.
func TestOwnWritesKeepTheirKeysInAMixedCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{Store: memory.NewIn([16]byte{1}, 1), Carrier: noPeers{}}, nil)
		e.run("k", "start")
		if err := e.wantAttempt(1).writes("token"); err != nil || storedResults(t, e.store) != 1 {
			t.Errorf("the write got %v, and the store has %d results", err, storedResults(t, e.store))
		}
	})
}
