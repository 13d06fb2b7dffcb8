//go:build system

package node_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/sys/clock"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestLoneNodeThatWasStopped covers a standalone node on a store that other nodes can also open.
// The node is suspended for so long that another node could have taken over the store. When the
// suspended node resumes, it must not reply from memory until it has confirmed that it still owns
// the store.
func TestLoneNodeThatWasStopped(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	var stopped atomic.Int64
	var suspended atomic.Bool
	clock := func() time.Duration {
		if suspended.Load() { // at every reading, so that a proof that overtakes the call has expired too
			return clock.SinceBoot() + time.Duration(stopped.Add(int64(time.Minute)))
		}
		return clock.SinceBoot() + time.Duration(stopped.Load())
	}
	n, err := node.OpenIn(t.Context(), node.Config{Store: server.URL(), Shards: 8}, node.Environment{SinceBoot: clock})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = n.Close(context.WithoutCancel(t.Context())) }()
	k := handles.NewCounter(n, "k")
	if _, err := k.Add(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	suspended.Store(true)
	if value, err := k.Get(t.Context()); !errors.Is(err, failure.NotOwner) {
		t.Errorf("right after the stop: %d, %v", value, err)
	}
	suspended.Store(false)
	var value int64
	poll.Within(t, time.Minute, "the node has proved that it owns the store", func() bool {
		value, err = k.Get(t.Context())
		return !errors.Is(err, failure.NotOwner)
	})
	if value != 1 || err != nil {
		t.Errorf("after the proof: %d, %v", value, err)
	}
}
