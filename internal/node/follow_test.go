package node_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
)

// TestFollowersOutliveTheOwner follows a feed from inside the two nodes that do not own it. Both
// followers must continue if the owner is drained, closed or lost. They must do so without waiting
// for their polls to time out.
func TestFollowersOutliveTheOwner(t *testing.T) {
	t.Parallel()
	var (
		steps = grains.NewFeed[int]("Walk", "steps").Public()
		step  = grains.Write[int, uint64]("Walk", "Step")
	)
	for _, how := range []string{"drained", "closed", "lost"} {
		inMembers(t, node.StoreReplicated, func(w *members) {
			w.kinds = []*grains.Kind{grains.New("Walk",
				grains.OnWrite(step, func(_ *struct{}, t *grains.Turn, n int) (uint64, error) { return steps.Append(t, n), nil })).Keeps(steps)}
			all := w.openAll("", "", "")
			key := keyAt(w, all[0], 3, "k")
			var reached [2]atomic.Int64
			for i := range reached {
				go func() {
					for e, err := range steps.Follow(w.Context(), all[i], key, 0) {
						if !errors.Is(err, failure.Canceled) && (err != nil || int64(e.Value) != reached[i].Add(1)) {
							w.Errorf("the owner was %s: the follower in n%d got %+v, %v", how, i+1, e, err)
						}
					}
				}()
			}
			for n := 1; n <= 4; n++ {
				switch {
				case n != 3:
				case how == "drained":
					if err := all[0].SetNodeState(w.Context(), "n3", "draining"); err != nil {
						w.Fatal(err)
					}
					w.pass(5 * time.Second)
				case how == "closed":
					ctx, cancel := context.WithTimeout(w.Context(), 5*time.Second)
					_ = all[2].Close(ctx) // the test is about the other nodes
					cancel()
				default:
					all[2].Kill()
					w.pass(20 * time.Second)
				}
				if _, err := step.Call(w.Context(), all[0], key, n); err != nil {
					w.Fatal(err)
				}
				w.pass(2 * time.Second)
				if reached[0].Load() != int64(n) || reached[1].Load() != int64(n) {
					w.Fatalf("the owner was %s: the followers have reached the entries %d and %d, want %d", how, reached[0].Load(), reached[1].Load(), n)
				}
			}
		})
	}
}
