//go:build system

package e2e

import (
	"context"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestShardsOnOneNodeOfPostgres checks that the first node keeps all shards, and passes them on together.
func TestShardsOnOneNodeOfPostgres(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	w := newTrio(t)
	w.adjust = func(cfg *quern.Config) { cfg.Store, cfg.Placement = server.URL(), quern.PlacementLeader }
	ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
	defer cancel()
	w.open("n3")
	w.open("n1", "n2")
	w.addToAll(1)
	if got := metric(t, w.nodes["n3"].Metrics(), "quern_lease_shards"); got != int(w.config("n3").Shards) {
		t.Errorf("the first node has kept %d shards", got)
	}
	w.close("n3")
	w.addToAll(2)
	settle(ctx, t, w.nodes["n1"], 1)
}
