//go:build system || long

package crash

import (
	"context"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// TestKillPostgres repeatedly kills the database server of a node under load, and occasionally the
// node itself. Every acknowledged add must be applied exactly once, and no reply may show a value
// that is later lost.
func TestKillPostgres(t *testing.T) {
	t.Parallel()
	kills := tier.Size(4, 10)
	chance := chance(t)
	data, listen := dataFolder(t), addr(t)
	server := testservice.Postgres(t)
	args := []string{"--listen", listen, "--store", server.URL(), "--shards", "16"}
	node := serve(t, data, args...)
	ready(t, node)

	const odd = "nul\x00key"
	c := dial(t, listen)
	if _, err := c.Counter(odd).Add(t.Context(), 7); err != nil {
		t.Fatal(err)
	}
	clients := startAdders(t, 2, listen, chance)
	var slowest time.Duration
	for kill := range kills {
		clients.wait(1 + chance.Int64N(200))
		if kill%5 == 4 {
			node.Kill()
			node = serve(t, data, args...)
			ready(t, node)
			continue
		}
		if err := server.Kill(); err != nil {
			t.Fatal(err)
		}
		if err := server.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		read(ctx, t, c, odd)
		if _, err := c.Counter("after").Add(ctx, 1); err != nil {
			t.Errorf("the first add after the restart: %v", err)
		}
		cancel()
		slowest = max(slowest, time.Since(began))
	}
	clients.wait(1)
	known := clients.finish()
	acked, unknown := checkTallys(t, c, known)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if got := read(ctx, t, c, odd); got != 7 {
		t.Errorf("%q is %d, want 7", odd, got)
	}
	t.Logf("%d kills: sum %d acknowledged, unknown %d; served again at most %v after the server", kills, acked, unknown, slowest)
	stop(t, node)
	node = serve(t, data, args...)
	ready(t, node)
	checkTallys(t, dial(t, listen), known)
	stop(t, node)
}

// TestSecondNodeOnOneStore checks that, without Consul, a second node on the same database refuses
// to start and reports that the store is in use.
func TestSecondNodeOnOneStore(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	node := serve(t, dataFolder(t), "--store", server.URL())
	ready(t, node)
	data := dataFolder(t)
	refused(t, serve(t, data, "--store", server.URL()), data, 1, "store is in use by another node", "?schema=NAME")
	stop(t, node)
	node = serve(t, data, "--store", server.URL())
	ready(t, node)
	stop(t, node)
}
