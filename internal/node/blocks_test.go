package node_test

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The memory store acknowledges a block before its commit, which has no changed grain.
func TestMemoryStoreListsABlockAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		mines := grains.New("Mine", grains.OnRead(readMine, func(n *int, _ *grains.View, _ int) (int, error) { return *n, nil }))
		cfg := node.Config{Store: node.StoreMemory, Shards: 2, Kinds: []*grains.Kind{mines}, Logger: slog.New(slog.DiscardHandler)}
		n, err := node.OpenIn(ctx, cfg, node.Environment{})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close(context.WithoutCancel(ctx))

		for i, key := range []string{"a", "b", "c", "d", "e", "f"} {
			synctest.Wait()
			if _, err := n.Block(ctx, &quernv1.MaintenanceServiceBlockRequest{Kind: "Mine", Key: key}); err != nil {
				t.Fatal(err)
			}
			listed, err := n.ListBlocks(ctx, nil)
			if len(listed.GetBlocks()) != i+1 || err != nil {
				t.Fatalf("after %d blocks, the list is %v, %v", i+1, listed, err)
			}
		}
	})
}
