package grains_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// TestBacklogSlowsOnlyItsSenders fills the inbox of a grain whose slow handler does not return, on a shard
// whose resident limit is far below the number of messages.
func TestBacklogSlowsOnlyItsSenders(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		to := func(key string) func(*grains.Turn) error {
			return func(t *grains.Turn) error {
				for range 100 {
					act.Send(t, key, "work")
				}
				return nil
			}
		}
		s := &stepper{steps: steps{"to hot": to("hot"), "to cold": to("cold")}}
		release := make(chan struct{})
		slow := grains.OnWrite(linger, func(*int, *grains.SlowTurn, string) (int, error) { <-release; return 0, nil })
		r := newRigWith(t, actors.Config{Store: newStore(), ResidentLimit: 50, WaitLimit: 100, MemoryBudget: 4 << 20}, s.kind(slow))
		go linger.Call(t.Context(), r, "hot", "") //nolint:errcheck // the test checks the messages behind it
		synctest.Wait()

		var refused error
		sent := 0
		for ; sent < 10_000; sent += 100 {
			_, refused = act.Call(t.Context(), r, fmt.Sprint("sender", sent), "to hot")
			if refused != nil {
				break
			}
		}
		if !errors.Is(refused, failure.Overloaded) || !strings.Contains(refused.Error(), "waiting at Script/hot") || sent < 2000 {
			t.Errorf("after %d messages, a sender got %v; want OVERLOADED with the name of the grain", sent, refused)
		}
		if _, err := act.Call(t.Context(), r, "neighbor", "to cold"); err != nil {
			t.Errorf("a grain that sends elsewhere got %v", err)
		}
		if all, _ := r.rt.Backlogs(10); len(all) != 1 || all[0].Key != "hot" || !all[0].Slows {
			t.Errorf("the backlogs are %+v, want that of hot", all)
		}

		close(release)
		bubble.Pass(10 * time.Second)
		if n := s.count("work"); n != sent+100 {
			t.Errorf("%d of %d messages have been applied", n, sent+100)
		}
		if all, _ := r.rt.Backlogs(10); len(all) != 0 {
			t.Errorf("the backlogs are still %+v", all)
		}
		r.run("sender", "to hot")
	})
}
