//go:build system

package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// openCluster opens a cluster of nodes named n1, n2 and so on, and waits until the nodes own all
// shards.
func openCluster(tb testing.TB, nodes int, store string, kinds ...*grains.Kind) []*quern.Node {
	tb.Helper()
	consul := testservice.Consul(tb, consulproc.Options{})
	ctx, cancel := context.WithTimeout(tb.Context(), clusterPatience)
	defer cancel()
	all := make([]*quern.Node, nodes)
	var opening sync.WaitGroup
	for i := range all {
		opening.Go(func() {
			var err error
			all[i], err = quern.Open(ctx, quern.Config{
				Consul: consul.Addr(), Cluster: "test", Node: fmt.Sprintf("n%d", i+1), Store: store, Shards: 32, Kinds: kinds, HTTP: "127.0.0.1:0",
			})
			if err != nil {
				tb.Errorf("node %d: %v", i+1, err)
			}
		})
	}
	opening.Wait()
	if tb.Failed() {
		tb.FailNow()
	}
	tb.Cleanup(func() {
		for _, n := range all {
			// This call has no deadline. DeadlineExceeded is the result of an earlier Close, which the
			// test has already seen.
			if err := n.Close(context.WithoutCancel(ctx)); err != nil && !errors.Is(err, context.DeadlineExceeded) {
				tb.Error(err)
			}
		}
	})
	for _, n := range all {
		settle(ctx, tb, n, nodes)
	}
	return all
}

// TestClusterOfThree checks that every key has one owner, and can be used through any node and
// through a client. The client is given only one node, and must discover the owners.
func TestClusterOfThree(t *testing.T) {
	t.Parallel()
	nodes := openCluster(t, 3, quern.StoreMemory)
	ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
	defer cancel()
	c, err := client.Dial(ctx, nodes[0].GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()

	const keys = 100
	owners := make(map[string]int)
	for k := range keys {
		key := fmt.Sprintf("key%d", k)
		for _, n := range nodes {
			if _, err := n.Counter(key).Add(ctx, 1); err != nil {
				t.Fatalf("%s on %s: %v", key, n.Name(), err)
			}
		}
		if value, err := c.Counter(key).Add(ctx, 1); err != nil || value != int64(len(nodes))+1 {
			t.Fatalf("%s by the client: %d, %v", key, value, err)
		}
		where, err := nodes[k%3].Where(ctx, key)
		if err != nil {
			t.Fatal(err)
		}
		owners[where.GetNode()]++
	}
	if len(owners) != 3 {
		t.Errorf("keys per owner: %v", owners)
	}

	// Once the client knows the owners, no node forwards any calls.
	for before := -1; ; {
		passed := 0
		for _, n := range nodes {
			passed += metric(t, n.Metrics(), "quern_routing_forwarded_total")
		}
		if passed == before {
			break
		}
		before = passed
		for k := range keys {
			if _, err := c.Counter(fmt.Sprintf("key%d", k)).Add(ctx, 1); err != nil {
				t.Fatal(err)
			}
		}
	}
	one, err := client.DialWith(ctx, nodes[0].GRPCAddr(), client.Options{OneNode: true})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = one.Close() }()
	before, elsewhere := metric(t, nodes[0].Metrics(), "quern_routing_forwarded_total"), keys-owners[nodes[0].Name()]
	for range 3 {
		for k := range keys {
			if _, err := one.Counter(fmt.Sprintf("key%d", k)).Add(ctx, 1); err != nil {
				t.Fatal(err)
			}
		}
	}
	if passed := metric(t, nodes[0].Metrics(), "quern_routing_forwarded_total") - before; passed < 3*elsewhere {
		t.Errorf("a client of one node had %d operations passed on by it, %d keys are of others", passed, elsewhere)
	}
	many := make([]string, keys)
	for k := range many {
		many[k] = fmt.Sprintf("key%d", k)
	}
	if values, err := handles.AddMany(ctx, c, many, nil); err != nil || len(values) != keys {
		t.Errorf("a bulk add over all nodes: %d values, %v", len(values), err)
	}
	if values, err := handles.AddMany(ctx, nodes[1], many, nil); err != nil || len(values) != keys {
		t.Errorf("a bulk add by a node: %d values, %v", len(values), err)
	}
	lease, err := c.Lock("key7").Acquire(ctx, quern.LockOptions{TTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := nodes[2].Lock("key7").Try(ctx, quern.LockOptions{TTL: time.Minute}); err == nil {
		t.Error("a held lock was granted by way of another node")
	}
	if err := lease.Release(ctx); err != nil {
		t.Error(err)
	}
}

// TestLeavingNode checks that a closing node hands its shards to the other nodes, and that no
// acknowledged write is lost if the nodes share a store.
func TestLeavingNode(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	nodes := openCluster(t, 3, server.URL())
	ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
	defer cancel()
	c, err := client.Dial(ctx, nodes[0].GRPCAddr()+","+nodes[1].GRPCAddr()+","+nodes[2].GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()

	const keys, workers = 50, 8
	var counts [keys]int64
	column, columns := make([]string, 200), int64(0)
	for i := range column {
		column[i] = fmt.Sprintf("column%d", i)
	}
	var mu sync.Mutex
	var all sync.WaitGroup
	stop := make(chan struct{})
	for w := range workers {
		all.Go(func() {
			for i := w; ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				_, err := c.Counter(fmt.Sprintf("key%d", i%keys)).Add(ctx, 1)
				if err != nil {
					t.Errorf("while a node leaves: %v (%v)", err, failure.OutcomeOf(err))
					return
				}
				mu.Lock()
				counts[i%keys]++
				mu.Unlock()
			}
		})
	}
	all.Go(func() {
		for ; ; columns++ {
			select {
			case <-stop:
				return
			default:
			}
			if _, err := handles.AddMany(ctx, c, column, nil); err != nil {
				t.Errorf("a column while a node leaves: %v", err)
				return
			}
		}
	})
	if err := nodes[0].Close(ctx); err != nil {
		t.Error(err)
	}
	settle(ctx, t, nodes[1], 2)
	close(stop)
	all.Wait()
	if columns == 0 {
		t.Error("no column was acknowledged")
	}
	for _, key := range column {
		if value, err := nodes[2].Counter(key).Get(ctx); err != nil || value != columns {
			t.Errorf("%s is %d, %d columns were acknowledged: %v", key, value, columns, err)
		}
	}
	for i := range keys {
		value, err := nodes[2].Counter(fmt.Sprintf("key%d", i)).Get(ctx)
		if err != nil || value != counts[i] {
			t.Errorf("key%d is %d, %d were acknowledged: %v", i, value, counts[i], err)
		}
	}
}

// TestNameTaken checks that a second node with the same name fails to start, and that the second
// node's error identifies the first node.
func TestNameTaken(t *testing.T) {
	t.Parallel()
	consul := testservice.Consul(t, consulproc.Options{})
	cfg := quern.Config{Consul: consul.Addr(), Cluster: "test", Node: "n1", Store: quern.StoreMemory, Shards: 4}
	first, err := quern.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	second, err := quern.Open(t.Context(), cfg)
	if err == nil {
		_ = second.Close(t.Context())
		t.Fatal("a name was taken twice")
	}
	if !strings.Contains(err.Error(), "another node has this name") || !strings.Contains(err.Error(), first.GRPCAddr()) {
		t.Errorf("got %v", err)
	}
	cfg.Node, cfg.Shards = "n2", 8
	if _, err := quern.Open(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "number of shards") {
		t.Errorf("another number of shards: %v", err)
	}
	if err := first.Close(t.Context()); err != nil {
		t.Error(err)
	}
}

// untilSaid is a log writer that calls a function when a line contains a given text.
type untilSaid struct {
	said string
	end  func()
}

func (u untilSaid) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(u.said)) {
		u.end()
	}
	return len(line), nil
}

// TestNoConsul checks that Open waits for Consul until the context passed to Open ends.
func TestNoConsul(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := quern.Open(ctx, quern.Config{
		Consul: "127.0.0.1:1", Cluster: "test", Store: quern.StoreMemory, Logger: slog.New(slog.NewTextHandler(untilSaid{"waiting for Consul", cancel}, nil)),
	})
	if !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "waiting for Consul") {
		t.Errorf("got %v", err)
	}
}
