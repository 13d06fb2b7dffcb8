package data_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/cluster/clustertest"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/memnet"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/storage/replicated"
)

type fakeAuthority struct{ *clustertest.Client }

func (fakeAuthority) Watch(context.Context) {}
func (fakeAuthority) Close()                {}

// openReplicas starts three nodes on the replicated store, with up to 1 ms between them. It returns them by name,
// together with the functions that kill them.
func openReplicas(t *testing.T, kind *grains.Kind) (map[string]*node.Node, map[string]func()) {
	t.Helper()
	t.Cleanup(func() { time.Sleep(time.Minute) }) // for the timers of killed nodes
	consul, network, began := clustertest.New(), memnet.New(1, time.Millisecond), time.Now()
	nodes, kill := make(map[string]*node.Node), make(map[string]func())
	var mu sync.Mutex
	var opening sync.WaitGroup
	for i := range 3 {
		name, ip := fmt.Sprint("n", i), fmt.Sprint("10.0.0.", i+1)
		host, client := network.Host(ip), consul.Connect("test", 0)
		cfg := node.Config{
			Node: name, Cluster: "test", Consul: "consul.invalid:8500", DataDir: "data", Listen: ip + ":7411",
			Shards: 8, MinFreeBytes: -1, Kinds: []*grains.Kind{kind},
		}
		env := node.Environment{
			FS: vfs.NewMem(), Bind: host.Listen, Connect: host.Dial, Authority: fakeAuthority{client},
			Replica:   func(o *replicated.Options) { o.Limits.LogFileBytes = 64 << 10 },
			SinceBoot: func() time.Duration { return time.Since(began) },
		}
		opening.Go(func() {
			n, err := node.OpenIn(t.Context(), cfg, env)
			if err != nil {
				t.Error(err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			nodes[name] = n
			kill[name] = sync.OnceFunc(func() {
				client.Cut()
				host.Kill()
				ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), time.Second)
				defer cancel()
				_ = n.Close(ctx) // only ends the goroutines
			})
			t.Cleanup(kill[name])
		})
	}
	opening.Wait()
	if t.Failed() {
		t.FailNow()
	}
	bubble.Pass(15 * time.Second)
	return nodes, kill
}

func TestAWatchInAClusterIsPromptAndOutlastsItsOwner(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes, kill := openReplicas(t, orders(ranks, grains.OnQuery(show, func(_ *order, q *grains.Query, _ string) (string, error) {
			sum, err := inRome.Sum(q, q, "Cents")
			return fmt.Sprint(sum, q.Watchers()), err
		})))
		where, err := nodes["n0"].Where(t.Context(), "k0")
		if err != nil {
			t.Fatal(err)
		}
		front := &rig{t: t, Rig: &testnode.Rig{Node: nodes["n0"]}}
		if where.GetNode() == "n0" {
			front.Node = nodes["n1"]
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
		kill[where.GetNode()]()
		bubble.Pass(20 * time.Second)
		front.remove("1")
		w.want("11 [ann bob]")
	})
}
