//go:build system

package e2e

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// expireAround creates a counter in each purse's shard and waits for each counter to expire. The
// expiry proves that all of those shards have processed their timers.
func expireAround(t *testing.T, node *quern.Node) {
	t.Helper()
	for i := range purseCount {
		c := node.Counter("{" + purseKey(i) + "}")
		if _, err := c.Add(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Expire(t.Context(), time.Millisecond); err != nil {
			t.Fatal(err)
		}
		for change, err := range c.Watch(t.Context()) {
			if err != nil {
				t.Fatal(err)
			}
			if change.Value == 0 {
				break
			}
		}
	}
}

// checkPaused checks that no payment has arrived, and that the messages and shards are reported as
// paused.
func checkPaused(t *testing.T, node *quern.Node) {
	t.Helper()
	expireAround(t, node)
	for i := range purseCount {
		p, err := purseGet.Call(t.Context(), node, purseKey(i), struct{}{})
		if err != nil || p.Payments != 1 { // the initial deposit is a call, not a message
			t.Errorf("%s has got %d payments while grains were paused, %v", purseKey(i), p.Payments-1, err)
		}
	}
	if shown := messagesAt(t, node, "Purse", purseKey(1)); !strings.Contains(shown, `"paused"`) || strings.Contains(shown, `"waiting"`) {
		t.Errorf("messages are shown as %s", shown)
	}
	s, err := node.Status(t.Context())
	paused := uint32(0)
	for _, n := range s.GetNodes() {
		paused += n.GetShardsPaused()
	}
	if err != nil || paused != s.GetShardsTotal() {
		t.Errorf("%d of %d shards are paused, %v", paused, s.GetShardsTotal(), err)
	}
}

// TestPausedGrains checks that calls and expiry keep working while grains are paused, but that no
// message arrives until the grains are resumed, even after a restart.
func TestPausedGrains(t *testing.T) {
	t.Parallel()
	for _, store := range []string{quern.StoreMemory, quern.StoreEmbedded} {
		t.Run(store, func(t *testing.T) {
			t.Parallel()
			config := quern.Config{Store: store, Kinds: []*grains.Kind{purses()}}
			if store == quern.StoreEmbedded {
				config.DataDir = t.TempDir()
			}
			node, err := quern.Open(t.Context(), config)
			if err != nil {
				t.Fatal(err)
			}
			if err := node.PauseGrains(t.Context()); err != nil {
				t.Fatal(err)
			}
			payAround(t, []*quern.Node{node})
			checkPaused(t, node)
			if store == quern.StoreEmbedded {
				if err := node.Close(context.WithoutCancel(t.Context())); err != nil {
					t.Fatal(err)
				}
				if node, err = quern.Open(t.Context(), config); err != nil {
					t.Fatal(err)
				}
				checkPaused(t, node)
			}
			if err := node.ResumeGrains(t.Context()); err != nil {
				t.Fatal(err)
			}
			awaitPayments(t, node)
			if err := node.Close(context.WithoutCancel(t.Context())); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestPausedCluster checks that one call pauses the grains on all nodes, and that shards stay
// paused when they move.
func TestPausedCluster(t *testing.T) {
	t.Parallel()
	nodes := openCluster(t, 3, testservice.Postgres(t).URL(), purses())
	if err := nodes[0].PauseGrains(t.Context()); err != nil {
		t.Fatal(err)
	}
	payAround(t, nodes)
	checkPaused(t, nodes[1])
	if err := nodes[2].Close(context.WithoutCancel(t.Context())); err != nil {
		t.Fatal(err)
	}
	checkPaused(t, nodes[0])
	if err := nodes[1].ResumeGrains(t.Context()); err != nil {
		t.Fatal(err)
	}
	awaitPayments(t, nodes[0])
}
