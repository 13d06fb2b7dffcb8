package actors_test

import (
	"errors"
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
