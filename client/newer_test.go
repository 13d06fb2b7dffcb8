package client_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// TestNoCounterTTLGoesToAnOlderNode uses the fake node, whose hello is that of 0.9.0.
func TestNoCounterTTLGoesToAnOlderNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newFakeNode(t)
		g.batches = true
		c, _ := g.dial(client.Options{})
		defer c.Close()
		window := handles.AddOptions{TTL: time.Minute}
		result := make(chan error, 2)
		go func() {
			_, err := c.Counter("k").IdempotencyKey("add").AddBounded(t.Context(), 1, window)
			result <- err
			txn := c.Txn("k").IdempotencyKey("txn")
			txn.CounterAddBounded("k", 1, window)
			result <- txn.Commit(t.Context())
		}()
		synctest.Wait()
		for range cap(result) {
			if len(result) == 0 || !errors.Is(<-result, failure.StateTooNew) {
				t.Error("a call has not failed with STATE_TOO_NEW")
			}
		}
	})
}
