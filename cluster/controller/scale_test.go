package controller_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
)

// A largeCluster is a testCluster whose traffic to Consul is metered. Its nodes share a store.
type largeCluster struct {
	*testCluster

	meter   meter
	running []*node
}

// atScale runs a test on a settled cluster of the given size.
func atScale(t *testing.T, nodes int, shards uint32, test func(w *largeCluster)) {
	t.Helper()
	bubble(t, 1, shards, true, func(small *testCluster) {
		w := &largeCluster{testCluster: small}
		defer func() {
			w.meter.limit(0)
			for w.meter.backlog() > 0 {
				pass(time.Second)
			}
		}()
		w.confirms = true
		w.lookEvery = 50 * time.Millisecond
		w.log = slog.New(slog.DiscardHandler)
		w.authority = func(a cluster.Authority) cluster.Authority { return metered{a, &w.meter} }
		var all sync.WaitGroup
		for i := range nodes {
			n, wait := w.boot(fmt.Sprint("n", i)), time.Duration(w.rng.Int64N(int64(time.Second)))
			w.running = append(w.running, n)
			all.Go(func() {
				pass(wait)
				if n.controller.Start(w.Context()) != nil {
					t.Errorf("%s does not start", n.member.Name)
				}
			})
		}
		all.Wait()
		w.agree(time.Minute)
		pass(calm)
		test(w)
	})
}

// calm is how long the traffic that an event causes may outlast the event.
const calm = 10 * time.Second

// progress reports whether every shard is served under a lease and the shards are balanced, and
// whether in addition every node knows every owner.
func (w *largeCluster) progress() (served, agreed bool) {
	owners, share := make([]cluster.Incarnation, w.shards), int(w.shards)/len(w.running)
	for _, n := range w.running {
		leased := 0
		n.shards.mu.Lock()
		for shard, s := range n.shards.served {
			if !n.shards.confirmed[shard] && !n.shards.frozen[shard] && w.clock() < s.Until {
				owners[shard] = n.member.Incarnation
				leased++
			}
		}
		n.shards.mu.Unlock()
		if leased != share && leased != share+1 {
			return false, false
		}
	}
	if slices.Contains(owners, cluster.Incarnation{}) {
		return false, false
	}
	for _, n := range w.running {
		for shard, owner := range owners {
			if m, _, ok := n.controller.View().Owner(uint32(shard)); !ok || m.Incarnation != owner {
				return true, false
			}
		}
	}
	return true, true
}

// agree waits until the nodes have agreed, and returns the time since which all shards have been
// served. In the meantime, the witness checks each shard that a node starts to serve.
func (w *largeCluster) agree(bound time.Duration) (servedAt time.Duration) {
	w.Helper()
	servedAt = w.clock()
	for end := w.clock() + bound; ; pass(w.lookEvery) {
		served, agreed := w.progress()
		if agreed {
			w.run(0)
			return servedAt
		}
		if !served {
			servedAt = w.clock() + w.lookEvery
		}
		w.fence()
		if w.clock() > end {
			w.Fatalf("the nodes do not agree after %v; %d requests are waiting for Consul", bound, w.meter.backlog())
		}
	}
}

// cost is what an event costs. The traffic includes the requests that idle nodes send anyway.
type cost struct {
	traffic

	served, agreed time.Duration
}

// measure plays an event. It logs the time until all shards are served and until the nodes agree,
// and the traffic until the nodes are calm.
func (w *largeCluster) measure(event string, play func()) (c cost) {
	w.Helper()
	nodes, began, before := len(w.running), w.clock(), w.meter.read()
	play()
	c.served = w.agree(10*time.Minute) - began
	c.agreed = w.clock() - began
	pass(calm)
	c.traffic = w.meter.read().since(before)
	w.Logf("nodes=%d shards=%d event=%q served=%.2fs agreed=%.2fs %v", nodes, w.shards, event, c.served.Seconds(), c.agreed.Seconds(), c.traffic)
	return c
}

// leads reports whether a node is the leader.
func (w *largeCluster) leads(n *node) bool {
	table, err := n.client.Table(w.Context(), cluster.Watch{})
	if err != nil {
		w.Fatal(err)
	}
	return table.Leader == w.session(n)
}

func (w *largeCluster) remove(n *node) {
	w.running = slices.DeleteFunc(w.running, func(other *node) bool { return other == n })
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.nodes, n.member.Incarnation)
}

// lose kills the leader or another node at the worst moment, which is just after the node has
// renewed its health check.
func (w *largeCluster) lose(leader bool) {
	n := w.running[slices.IndexFunc(w.running, func(n *node) bool { return w.leads(n) == leader })]
	if err := n.client.KeepAlive(w.Context(), w.session(n)); err != nil {
		w.Fatal(err)
	}
	n.kill()
	w.remove(n)
}

func (w *largeCluster) join(name string) { w.running = append(w.running, w.start(name)) }

// restartAll restarts the nodes in turn, each as soon as the cluster has settled.
func (w *largeCluster) restartAll() {
	for _, n := range slices.Clone(w.running) {
		if err := n.leave(w.Context()); err != nil {
			w.Fatal(err)
		}
		w.remove(n)
		w.join(n.member.Name)
		w.agree(time.Minute)
	}
}

// starve lets Consul handle only a quarter of the requests of idle nodes for a minute, and
// afterwards four times those requests. It returns the number of requests that are left waiting.
func (w *largeCluster) starve() (backlog int) {
	idle := time.Second / 4 / time.Duration(len(w.running)) // an idle node sends four requests per second
	w.meter.limit(4 * idle)
	pass(time.Minute)
	if served, _ := w.progress(); served {
		w.Error("the nodes have kept their leases, so Consul was not starved")
	}
	w.meter.limit(idle / 4)
	w.Logf("%d requests are waiting for the starved Consul", w.meter.backlog())
	return w.meter.backlog()
}

// TestLossInALargeCluster checks that idle nodes do not read the table, and that the loss of a node
// costs little more than one read per node without delaying the takeover.
func TestLossInALargeCluster(t *testing.T) {
	t.Parallel()
	atScale(t, 24, 128, func(w *largeCluster) {
		if idle := w.measure("none", func() {}); idle.tables > 0 {
			t.Errorf("idle nodes read the table %d times", idle.tables)
		}
		for _, leader := range []bool{false, true} {
			// Idle nodes send 1,300 requests in the time that is measured.
			c := w.measure(fmt.Sprint("loss of the leader: ", leader), func() { w.lose(leader) })
			if c.tables > 30 || c.requests > 1900 || c.served > 4500*time.Millisecond || c.agreed > 5*time.Second {
				t.Errorf("the loss cost too much: %+v, served after %v, agreed after %v", c.traffic, c.served, c.agreed)
			}
		}
	})
}

// busyAgent lets every attempt to join time out while busy is set, but answers all other calls.
type busyAgent struct {
	cluster.Authority

	busy     *atomic.Bool
	attempts *atomic.Int64
}

func (a busyAgent) Join(ctx context.Context, m cluster.Member, delay time.Duration) (cluster.Session, error) {
	if !a.busy.Load() {
		return a.Authority.Join(ctx, m, delay)
	}
	a.attempts.Add(1)
	<-ctx.Done()
	return "", fmt.Errorf("%w: %w", cluster.ErrUnreachable, ctx.Err())
}

// TestBusyAgent checks that the nodes of a large cluster make ever fewer attempts to join through an
// overloaded agent, and that they all join once the agent has recovered.
func TestBusyAgent(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 16, true, func(w *testCluster) {
		var (
			busy     atomic.Bool
			attempts atomic.Int64
			nodes    []*node
		)
		w.authority = func(a cluster.Authority) cluster.Authority { return busyAgent{a, &busy, &attempts} }
		for i := range 8 {
			nodes = append(nodes, w.start(fmt.Sprint("n", i)))
		}
		w.settle(10*time.Second, nodes...)
		busy.Store(true)
		for _, n := range nodes {
			w.consul.EndSession(w.session(n))
		}
		pass(5 * time.Minute)
		// With the usual backoff, each node would make more than 50 attempts.
		if each := attempts.Load() / 8; each > 25 {
			t.Errorf("each node made %d attempts to join", each)
		}
		busy.Store(false)
		w.settle(time.Minute, nodes...)
	})
}

// TestStarvedAuthority checks that nodes slow down if Consul cannot keep up with them, and that they
// recover as soon as it can.
func TestStarvedAuthority(t *testing.T) {
	t.Parallel()
	const nodes = 16
	atScale(t, nodes, 64, func(w *largeCluster) {
		// Nodes that kept their pace would leave about 160 requests each.
		if backlog := w.starve(); backlog > 40*nodes {
			t.Errorf("%d requests are waiting for Consul", backlog)
		}
		if c := w.measure("end of starvation", func() {}); c.agreed > 12*time.Second {
			t.Errorf("the nodes agreed after %v", c.agreed)
		}
	})
}
