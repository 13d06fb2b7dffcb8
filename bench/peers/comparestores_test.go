//go:build long

package peers

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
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
	replicated, _ := threeNodes(t, binary, consul, "a", quern.StoreReplicated)
	shared, _ := threeNodes(t, binary, consul, "b", testservice.Postgres(t).URL())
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

// TestCompareEtcd measures durable writes of 64 callers on three nodes with the replicated store,
// and on an etcd cluster of three members. Both clients run in this process. etcd cannot increment
// a value in one request, so Quern's adds are compared with puts of eight bytes.
func TestCompareEtcd(t *testing.T) {
	rounds, d := comparison(t)
	const callers = 64
	etcd, err := StartEtcd(t.Context(), 3)
	if errors.Is(err, ErrNoEtcd) {
		testservice.Lacking(t, "etcd", err.Error())
	}
	must(t, err)
	t.Cleanup(etcd.Close)
	binary, err := nodeproc.Build(t.Context(), t.TempDir(), false)
	must(t, err)
	to, nodes := threeNodes(t, binary, testservice.Consul(t, consulproc.Options{}).Addr(), "a", quern.StoreReplicated)
	keys, value := Keys("key:", 1000), make([]byte, 100)
	load := func(name string, servers []*nodeproc.Process, write func(key string) error) *measured {
		return meter(name, servers, func(_ context.Context, d time.Duration) (float64, error) {
			return Load(callers, keys, d, func(key string, _ int64) (int64, error) { return 0, write(key) })
		})
	}
	var figures table
	for _, c := range []struct {
		name, load string
		size       int
		write      func(key string) error
	}{
		{"adds", "adds, 64 callers", 8, func(key string) error {
			_, err := to.Counter(key).Add(t.Context(), 1)
			return err
		}},
		{"puts", "puts of 100 bytes, 64 callers", len(value), func(key string) error {
			_, err := to.Map(key).Put(t.Context(), value, handles.PutOptions{})
			return err
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			ours := load("quern, three replicas", nodes, c.write)
			theirs := load(fmt.Sprintf("etcd %s, three members, puts of %d bytes", etcd.Version, c.size), etcd.members, func(key string) error {
				return etcd.Put(t.Context(), key, value[:c.size])
			})
			figures.compareCosts(c.load, compareMeasured(t, rounds, d, ours, theirs), ours, theirs)
		})
	}
	figures.publish(t)
}

// threeNodes starts a cluster of three nodes with the shards spread evenly. It returns a client and the nodes' processes.
func threeNodes(t *testing.T, binary, consul, cluster, store string) (*client.Client, []*nodeproc.Process) {
	t.Helper()
	var nodes []*nodeproc.Process
	for _, node := range []string{"n1", "n2", "n3"} {
		nodes = append(nodes, serve(t, binary, t.TempDir(), "--node", node, "--store", store, "--consul", consul, "--cluster", cluster))
	}
	c := connect(t, addrOf(t, nodes[0])+","+addrOf(t, nodes[1])+","+addrOf(t, nodes[2]), client.Options{})
	awaitPlacement(t, c, quern.PlacementSpread)
	return c, nodes
}

// awaitPlacement waits until the shards of three nodes are in their places, and all replicas vote.
func awaitPlacement(t *testing.T, c *client.Client, placement string) {
	t.Helper()
	const nodes = 3
	owners := uint32(nodes)
	if placement == quern.PlacementLeader {
		owners = 1
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	again := time.NewTicker(100 * time.Millisecond)
	defer again.Stop()
	for ; ; <-again.C {
		s, err := c.Status(ctx)
		must(t, err)
		var full, settled uint32
		for _, n := range s.GetNodes() {
			if n.GetShards() >= s.GetShardsTotal()/owners {
				full++
			}
			if n.GetReplica() == "" || n.GetReplica() == "votes" {
				settled++
			}
		}
		if settled == nodes && full == owners {
			return
		}
	}
}
