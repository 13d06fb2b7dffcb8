package actors_test

import (
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
)

// TestGoexitInAStoredMessage ends the goroutine in a turn that the timer of an inbox has caused. That timer does
// not fire again, so the turn must arrange for the retry and for the other messages.
func TestGoexitInAStoredMessage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		remind, exitOnce := grains.Write[int, struct{}]("Inbox", "Remind"), grains.Write[int, struct{}]("Inbox", "ExitOnce")
		var exited atomic.Bool
		r := newRig(t, faultstore.Durable(1), withInboxes(t,
			grains.OnWrite(remind, func(_ *inbox, t *grains.Turn, n int) (none struct{}, _ error) {
				for i := range n {
					exitOnce.Send(t, t.Key(), i, grains.After(time.Minute))
				}
				return none, nil
			}),
			grains.OnWrite(exitOnce, func(b *inbox, t *grains.Turn, n int) (struct{}, error) {
				if !exited.Swap(true) {
					runtime.Goexit()
				}
				return b.take(t, n)
			})))
		if _, err := remind.Call(t.Context(), r, "a", 3); err != nil {
			t.Fatal(err)
		}
		pass(time.Minute + 5*time.Second)
		want := []int{1, 2, 0}
		if got, err := gotNumbers.Call(t.Context(), r, "a", struct{}{}); err != nil || !slices.Equal(got, want) {
			t.Errorf("the grain has got %v, %v; want %v", got, err, want)
		}
	})
}
