package data_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/testnode"
)

// openReplicas starts three nodes on the replicated store, with up to 1 ms between them. It returns them by name.
func openReplicas(t *testing.T, kind *grains.Kind) map[string]*testnode.Process {
	t.Helper()
	t.Cleanup(func() { time.Sleep(time.Minute) }) // for the timers of killed nodes
	cluster := testnode.NewCluster("test", time.Millisecond)
	nodes := make(map[string]*testnode.Process)
	var opening sync.WaitGroup
	for i := range 3 {
		name, ip := fmt.Sprint("n", i), fmt.Sprint("10.0.0.", i+1)
		p := cluster.NewProcess(ip)
		nodes[name] = p
		cfg := node.Config{Node: name, Cluster: "test", DataDir: "data", Listen: ip + ":7411", Shards: 8, MinFreeBytes: -1, Kinds: []*grains.Kind{kind}}
		opening.Go(func() {
			if err := p.Open(t.Context(), cfg, node.Environment{FS: vfs.NewMem(), Replica: testnode.SmallReplica}); err != nil {
				t.Error(err)
				return
			}
			t.Cleanup(p.Kill)
		})
	}
	opening.Wait()
	if t.Failed() {
		t.FailNow()
	}
	bubble.Pass(15 * time.Second)
	return nodes
}

func TestAWatchInAClusterIsPromptAndOutlastsItsOwner(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := openReplicas(t, orders(ranks, grains.OnQuery(show, func(_ *order, q *grains.Query, _ string) (string, error) {
			sum, err := inRome.Sum(q, q, "Cents")
			return fmt.Sprint(sum, q.Watchers()), err
		})))
		where, err := nodes["n0"].Where(t.Context(), "k0")
		if err != nil {
			t.Fatal(err)
		}
		front := &rig{t: t, Rig: &testnode.Rig{Node: nodes["n0"].Node}}
		if where.GetNode() == "n0" {
			front.Node = nodes["n1"].Node
		}
		w := front.watch("", "ann")
		front.watch("", "bob")
		for i := 1; i <= 12; i++ {
			bubble.Pass(200 * time.Millisecond)
			front.set(fmt.Sprint(i), order{City: "Rome", Cents: 1})
			acknowledged := time.Now()
			for w.last() != fmt.Sprint(i, " [ann bob]") {
				if time.Since(acknowledged) >= 15*time.Millisecond {
					t.Fatalf("15 ms after write %d, the watcher has %s", i, w.last())
				}
				bubble.Pass(time.Millisecond)
			}
			t.Logf("write %d took %v to reach the watcher", i, time.Since(acknowledged))
		}
		w = front.watch("", "ann")
		w.want("12 [ann bob]")
		nodes[where.GetNode()].Kill()
		bubble.Pass(20 * time.Second)
		front.remove("1")
		w.want("11 [ann bob]")
	})
}
