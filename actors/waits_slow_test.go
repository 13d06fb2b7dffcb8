package actors_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// TestRollbackBeforeSlowHandlerStarts rolls a grain back while its slow handler has passed the gate
// but still waits for the store to confirm the epoch. The call must start again.
func TestRollbackBeforeSlowHandlerStarts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := faultstore.Witness{Store: faultstore.Durable(1)}
		slow := grains.OnWrite(takeNew, func(b *inbox, _ *grains.SlowTurn, n int) (struct{}, error) { return b.take(nil, n) })
		r := newLeased(t, store, withInboxes(t, slow), func(c *actors.Config) { c.Witness = store })
		r.serve(t, "bob", 1, time.Hour)
		synctest.Wait()
		confirmed := make(chan struct{})
		store.OnConfirm(func(c faultstore.Confirm) []storage.Verdict {
			<-confirmed
			return c.Do()
		})
		r.Confirm(0, 1)

		var call sync.WaitGroup
		call.Go(func() {
			if _, err := takeNew.Call(t.Context(), r, "bob", 7); err != nil {
				t.Errorf("the slow call failed: %v", err)
			}
		})
		synctest.Wait()

		// A message makes the busy grain dirty.
		store.OnCommit(faultstore.Refuse)
		if _, err := sendNumbers.Call(t.Context(), r, "ann", numbers{To: "bob"}); !errors.Is(err, failure.Overloaded) {
			t.Errorf("the refused commit gave %v", err)
		}
		store.OnCommit(nil)
		close(confirmed)
		call.Wait()
		if got, err := gotNumbers.Call(t.Context(), r, "bob", struct{}{}); err != nil || len(got) != 1 || got[0] != 7 {
			t.Errorf("got %v, %v; want [7]", got, err)
		}
	})
}

// TestCanceledCallsLeaveABusyGrain checks that calls whose callers have gone do not use up the node's
// limit of waiting calls for as long as a slow handler runs.
func TestCanceledCallsLeaveABusyGrain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		proceed := make(chan struct{})
		slow := grains.OnWrite(takeNew, func(b *inbox, _ *grains.SlowTurn, n int) (struct{}, error) {
			<-proceed
			return b.take(nil, n)
		})
		r := newLeased(t, faultstore.Durable(1), withInboxes(t, slow), func(c *actors.Config) { c.ParkLimit = 1 })
		r.serve(t, "bob", 1, time.Hour)
		var calls sync.WaitGroup
		write := func(ctx context.Context, n int, want error) {
			calls.Go(func() {
				if _, err := takeNew.Call(ctx, r, "bob", n); !errors.Is(err, want) {
					t.Errorf("write %d: got %v, want %v", n, err, want)
				}
			})
			synctest.Wait()
		}

		write(t.Context(), 1, nil)
		ctx, cancel := context.WithCancel(t.Context())
		write(ctx, 2, failure.Canceled)
		cancel()
		time.Sleep(time.Second) // several sweeps
		write(t.Context(), 3, nil)
		close(proceed)
		calls.Wait()
		if got, err := gotNumbers.Call(t.Context(), r, "bob", struct{}{}); err != nil || !slices.Equal(got, []int{1, 3}) {
			t.Errorf("got %v, %v; want [1 3]", got, err)
		}
	})
}
