//go:build smoke

package smoke

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/rig/adds"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// promiseTimeout only ends a test that hangs. A takeover takes a few seconds.
const promiseTimeout = 3 * time.Minute

// TestPromise kills one node under load, and later all nodes at once. On each durable store, every
// acknowledged add must have been applied exactly once.
func TestPromise(t *testing.T) {
	t.Parallel()
	t.Run("embedded", func(t *testing.T) {
		t.Parallel()
		checkPromise(t, 1, "--store", "embedded")
	})
	t.Run("replicated", func(t *testing.T) {
		t.Parallel()
		consul := testservice.Consul(t, consulproc.Options{})
		checkPromise(t, 3, "--store", "replicated", "--consul", consul.Addr(), "--cluster", "promise")
	})
	t.Run("postgres", func(t *testing.T) {
		t.Parallel()
		consul := testservice.Consul(t, consulproc.Options{})
		checkPromise(t, 2, "--store", testservice.Postgres(t).URL(), "--consul", consul.Addr(), "--cluster", "promise")
	})
}

func checkPromise(t *testing.T, size int, flags ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), promiseTimeout)
	defer cancel()
	var nodes []*killableNode
	var addrs []string
	for i := range size {
		addr := freeport.Addr(t)
		own := []string{"--node", fmt.Sprint("n", i), "--listen", addr, "--http", "127.0.0.1:0", "--shards", "8"}
		nodes = append(nodes, &killableNode{data: t.TempDir(), flags: append(own, flags...)})
		addrs = append(addrs, addr)
	}
	killAndStart(ctx, t, nodes)
	c, err := client.Dial(ctx, strings.Join(addrs, ","))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	var acked atomic.Int64
	caller := &adds.Caller{Patience: promiseTimeout, Sure: true, Acked: func() { acked.Add(1) }}
	for i := range 32 {
		caller.Keys = append(caller.Keys, fmt.Sprint("counter", i))
	}
	awaitAdds := func() {
		want := acked.Load() + 500
		poll.Within(t, promiseTimeout, "more adds are acknowledged", func() bool { return acked.Load() >= want })
	}
	stop := startAdding(c, caller, seeds.One(t))
	defer stop()
	awaitAdds()
	kills := 1
	if size == 1 {
		kills = 10 // A single node restarts at once, and its commits are so short that a kill may miss them.
	}
	for range kills {
		killAndStart(ctx, t, nodes[:1])
		awaitAdds()
	}
	killAndStart(ctx, t, nodes)
	awaitAdds()
	stop()

	counters, violations := caller.Report()
	for _, violation := range violations {
		t.Error(violation)
	}
	for key, counter := range counters {
		value, err := c.Counter(key).Get(ctx)
		if err != nil {
			t.Fatal(err)
		}
		for _, violation := range counter.Check(value) {
			t.Errorf("%s: %s", key, violation)
		}
	}
}

// startAdding runs operations in several goroutines. The returned function waits for the last ones.
func startAdding(c *client.Client, caller *adds.Caller, seed uint64) (stop func()) {
	var stopped atomic.Bool
	var callers sync.WaitGroup
	for i := range uint64(8) {
		random := rand.New(rand.NewPCG(seed, i))
		callers.Go(func() {
			for !stopped.Load() {
				caller.Operate(c, random)
			}
		})
	}
	return func() {
		stopped.Store(true)
		callers.Wait()
	}
}

// A killableNode keeps its directory and its address from one process to the next.
type killableNode struct {
	data    string
	flags   []string
	process *nodeproc.Process // nil before the first start
}

// killAndStart kills those of the nodes that are running, starts all of them, and waits until they are ready.
func killAndStart(ctx context.Context, t *testing.T, nodes []*killableNode) {
	t.Helper()
	for _, n := range nodes {
		if n.process != nil {
			n.process.Kill()
		}
	}
	for _, n := range nodes {
		process, err := nodeproc.Serve(binary, n.data, n.flags...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			process.Kill()
			if t.Failed() {
				t.Log(process.Stderr())
			}
		})
		n.process = process
	}
	for _, n := range nodes {
		if _, err := n.process.Ready(ctx); err != nil {
			t.Fatal(err)
		}
	}
}
