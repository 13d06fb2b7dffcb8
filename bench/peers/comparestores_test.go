package peers

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestCompareStores measures durable adds on three nodes with the replicated store. The test
// compares those adds with adds on three nodes that share one PostgreSQL server, and with adds on
// a single node.
func TestCompareStores(t *testing.T) {
	rounds, d := comparison(t)
	binary, err := nodeproc.Build(t.Context(), t.TempDir(), false)
	if err != nil {
		t.Fatal(err)
	}
	consul := testservice.Consul(t, consulproc.Options{}).Addr()
	three := func(name, store string) *client.Client {
		var nodes []*nodeproc.Process
		for _, node := range []string{"n1", "n2", "n3"} {
			nodes = append(nodes, serve(t, binary, t.TempDir(), "--store", store, "--consul", consul, "--cluster", name, "--node", node))
		}
		return settled(t, connect(t, addrOf(t, nodes[0])+","+addrOf(t, nodes[1])+","+addrOf(t, nodes[2]), client.Options{}))
	}
	replicated, shared := three("a", quern.StoreReplicated), three("b", testservice.Postgres(t).URL())
	single := connect(t, startQuern(t, binary, t.TempDir(), quern.StoreEmbedded), client.Options{})
	keys := Keys("counter:", 1000)
	var figures table
	for _, c := range []struct {
		name           string
		callers, batch int
	}{{"1 caller", 1, 1}, {"64 callers", 64, 1}, {"50 callers, pipelined 128", 50, 128}} {
		on := func(name string, to handles.Batcher) Contender {
			return Contender{name, func(_ context.Context, d time.Duration) (float64, error) {
				return LoadBatches([]handles.Batcher{to}, c.callers, c.batch, keys, d)
			}}
		}
		result, err := Compare(t.Context(), rounds, d, on("replicated", replicated), on("three nodes on PostgreSQL, one copy", shared), on("one node", single))
		report(t, result, err)
		figures.compare(c.name, "three nodes, three replicas", result, 0, 1, 2)
	}
	figures.publish(t)
}

// This helper waits until the shards are spread evenly over three nodes.
func settled(t *testing.T, c *client.Client) *client.Client {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	again := time.NewTicker(100 * time.Millisecond)
	defer again.Stop()
	for ; ; <-again.C {
		s, err := c.Status(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if len(s.GetNodes()) == 3 && !slices.ContainsFunc(s.GetNodes(), func(n *quernv1.ClusterNode) bool { return n.GetShards() < s.GetShardsTotal()/3 }) {
			return c
		}
	}
}
