//go:build system || long

package e2e

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const clusterPatience = 5 * time.Minute

// settle waits until n sees all shards spread evenly over the given number of nodes.
func settle(ctx context.Context, tb testing.TB, n *quern.Node, nodes int) {
	tb.Helper()
	look := time.NewTicker(20 * time.Millisecond)
	defer look.Stop()
	for {
		s, err := n.Status(ctx)
		if err != nil {
			tb.Fatal(err)
		}
		ready, least := 0, s.GetShardsTotal()
		for _, m := range s.GetNodes() {
			if m.GetShards() > 0 {
				ready++
				least = min(least, m.GetShards())
			}
		}
		if ready == nodes && s.GetShardsOwned() == s.GetShardsTotal() && least >= s.GetShardsTotal()/uint32(nodes) {
			return
		}
		select {
		case <-look.C:
		case <-ctx.Done():
			tb.Fatalf("the cluster does not settle: %v", s)
		}
	}
}

// A trio is a cluster on the replicated store, in which each node has its own data directory.
type trio struct {
	*testing.T

	consul string
	dir    string
	nodes  map[string]*quern.Node
	adjust func(*quern.Config) // if not nil, it changes the configuration of each node
}

func newTrio(t *testing.T) *trio {
	t.Helper()
	consul := testservice.Consul(t, consulproc.Options{})
	w := &trio{T: t, consul: consul.Addr(), dir: t.TempDir(), nodes: make(map[string]*quern.Node)}
	t.Cleanup(w.end)
	return w
}

func (w *trio) config(name string) quern.Config {
	cfg := quern.Config{Consul: w.consul, Cluster: "shop", Node: name, DataDir: filepath.Join(w.dir, name), Shards: 32}
	if testing.Verbose() {
		cfg.Logger = slog.New(slog.NewTextHandler(w.Output(), nil)).With(slog.String("on", name))
	}
	if w.adjust != nil {
		w.adjust(&cfg)
	}
	return cfg
}

// open starts nodes concurrently, and waits until the shards are in their places.
func (w *trio) open(names ...string) {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), clusterPatience)
	defer cancel()
	var (
		all sync.WaitGroup
		mu  sync.Mutex
	)
	for _, name := range names {
		all.Go(func() {
			n, err := quern.Open(ctx, w.config(name))
			if err != nil {
				w.Errorf("%s: %v", name, err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			w.nodes[name] = n
		})
	}
	all.Wait()
	if w.Failed() {
		w.FailNow()
	}
	owners := len(w.nodes)
	if w.config("n1").Placement == quern.PlacementLeader {
		owners = 1
	}
	for _, n := range w.nodes {
		settle(ctx, w, n, owners)
	}
}

func (w *trio) close(name string) {
	w.Helper()
	if err := w.nodes[name].Close(w.Context()); err != nil {
		w.Errorf("%s: %v", name, err)
	}
	delete(w.nodes, name)
}

// dial returns a client that knows all running nodes.
func (w *trio) dial() *client.Client {
	w.Helper()
	var addrs []string
	for _, n := range w.nodes {
		addrs = append(addrs, n.GRPCAddr())
	}
	ctx, cancel := context.WithTimeout(w.Context(), clusterPatience)
	defer cancel()
	c, err := client.Dial(ctx, strings.Join(addrs, ","))
	if err != nil {
		w.Fatal(err)
	}
	w.Cleanup(func() { _ = c.Close() })
	return c
}

// lose removes the data directories of the named nodes.
func (w *trio) lose(names ...string) {
	w.Helper()
	for _, name := range names {
		if err := os.RemoveAll(filepath.Join(w.dir, name)); err != nil {
			w.Fatal(err)
		}
	}
}

// end closes all nodes. Errors are only logged, because the last nodes have no majority to
// confirm their shutdown.
func (w *trio) end() {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(w.Context()), clusterPatience)
	defer cancel()
	var all sync.WaitGroup
	for _, n := range w.nodes {
		all.Go(func() {
			if err := n.Close(ctx); err != nil {
				w.Log(err)
			}
		})
	}
	all.Wait()
	clear(w.nodes)
}

// forget deletes the cluster's keys from Consul.
func (w *trio) forget() {
	w.Helper()
	r, err := http.NewRequestWithContext(w.Context(), http.MethodDelete, "http://"+w.consul+"/v1/kv/quern/shop/?recurse", nil)
	if err != nil {
		w.Fatal(err)
	}
	answer, err := http.DefaultClient.Do(r)
	if err != nil || answer.StatusCode != http.StatusOK {
		w.Fatal(answer, err)
	}
	_ = answer.Body.Close()
}

// votes waits until three replicas are voters.
func (w *trio) votes() {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), clusterPatience)
	defer cancel()
	w.until(ctx, "n1", func(s *quernv1.ClusterServiceStatusResponse) bool {
		return len(slices.DeleteFunc(s.GetNodes(), func(n *quernv1.ClusterNode) bool { return n.GetReplica() != "votes" })) == 3
	})
}

const trioKeys = 3000

// addToAll increments counters in all shards, and checks that each counter reaches the given
// value.
func (w *trio) addToAll(want int64) {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), clusterPatience)
	defer cancel()
	b := handles.NewBatch(w.dial())
	answers := make([]handles.CounterAnswer, trioKeys)
	for i := range answers {
		answers[i] = b.CounterAdd(fmt.Sprint("key", i), 1)
	}
	if err := b.Do(ctx); err != nil {
		w.Fatal(err)
	}
	for i, a := range answers {
		if value, err := a.Value(); err != nil || value != want {
			w.Fatalf("key%d is %d, want %d: %v", i, value, want, err)
		}
	}
}

// This method polls the cluster status from the named node, and returns when the status satisfies
// the given predicate.
func (w *trio) until(ctx context.Context, by string, wanted func(*quernv1.ClusterServiceStatusResponse) bool) {
	w.Helper()
	look := time.NewTicker(20 * time.Millisecond)
	defer look.Stop()
	for {
		s, err := w.nodes[by].Status(ctx)
		if err == nil && wanted(s) {
			return
		}
		select {
		case <-look.C:
		case <-ctx.Done():
			w.Fatalf("the status stays %v, %v", s, err)
		}
	}
}
