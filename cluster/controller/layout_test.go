package controller_test

import (
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
)

// elect makes the named node the leader of the store. An empty name means that there is none.
func (w *testCluster) elect(name string) { w.storeLeader.Store(&name) }

// leadsStore implements Config.StoreLeader.
func (w *testCluster) leadsStore() string {
	if name := w.storeLeader.Load(); name != nil {
		return *name
	}
	return ""
}

// withAllOnLeader runs a test on three nodes, of which the first writes the placement, and the second leads
// the store and has all shards.
func withAllOnLeader(t *testing.T, test func(w *testCluster, a, b, c *node)) {
	t.Helper()
	bubble(t, 1, 16, true, func(w *testCluster) {
		w.lookEvery = 50 * time.Millisecond
		w.onLeader = true
		a := w.start("a")
		w.settle(10*time.Second, a)
		b, c := w.start("b"), w.start("c")
		w.stays(3*time.Second, a)
		w.elect("b")
		w.settle(2*time.Second, b)
		w.gap()
		test(w, a, b, c)
	})
}

func (w *testCluster) wantNoOutage() {
	w.Helper()
	if gap := w.gap(); gap > 500*time.Millisecond {
		w.Errorf("a shard had no answer for %v", gap)
	}
}

func (w *testCluster) wantYields(n *node, want bool) {
	w.Helper()
	if v := n.controller.View(); v.Yields() != want {
		w.Errorf("%s is %s, and yields the leadership: %t", n.member.Name, v.Self.State, !want)
	}
}

func TestShardsFollowTheStoreLeader(t *testing.T) {
	t.Parallel()
	withAllOnLeader(t, func(w *testCluster, a, b, c *node) {
		w.elect("")
		w.stays(5*time.Second, b)
		w.elect("c")
		w.settle(2*time.Second, c)
		w.wantYields(c, false)
		if err := a.leave(w.Context()); err != nil {
			t.Fatal(err)
		}
		w.stays(3*time.Second, c)
		a = w.start("a")
		w.stays(3*time.Second, c)
		w.wantNoOutage()

		c.kill()
		w.elect("b")
		w.settle(6*time.Second, b)
		b.kill() // and the store still names it
		w.settle(8*time.Second, a)
	})
}

func TestOrdersForTheStoreLeader(t *testing.T) {
	t.Parallel()
	withAllOnLeader(t, func(w *testCluster, a, b, c *node) {
		w.putOrder(a, "b", cluster.Order{Cordoned: true})
		w.stays(2*time.Second, b)
		w.wantYields(b, false)
		w.elect("c")
		w.stays(2*time.Second, b)

		w.elect("b")
		w.putOrder(a, "b", cluster.Order{Drains: b.member.Incarnation})
		w.settle(2*time.Second, a)
		w.wantYields(b, true)
		w.putOrder(a, "b", cluster.Order{Cordoned: true})
		w.stays(2*time.Second, a)
		w.wantYields(b, true)
		w.elect("c")
		w.settle(2*time.Second, c)

		if err := c.leave(w.Context()); err != nil {
			t.Fatal(err)
		}
		w.settle(time.Second, a)
		w.wantNoOutage()
	})
}

// TestSickStoreLeader checks that the shards leave a sick node even while it leads, and do not return with it.
func TestSickStoreLeader(t *testing.T) {
	t.Parallel()
	withAllOnLeader(t, func(w *testCluster, a, b, c *node) {
		b.plant(&b.sick, errPlanted)
		w.settle(8*time.Second, a)
		w.wantYields(b, true)
		w.elect("c")
		w.settle(2*time.Second, c)
		b.plant(&b.sick, nil)
		w.stays(5*time.Second, c)
		w.wantYields(b, false)
		w.wantNoOutage()
	})
}

// TestStoreLeaderCannotAcquire checks that a new leader does not keep all shards from being served.
func TestStoreLeaderCannotAcquire(t *testing.T) {
	t.Parallel()
	withAllOnLeader(t, func(w *testCluster, a, b, c *node) {
		c.plant(&c.writeErr, cluster.ErrDenied)
		w.elect("c")
		b.kill()
		w.settle(20*time.Second, a)
		w.wantYields(c, true)
	})
}

// TestShardsStayTogetherWithoutStoreLeader gives the setting to one node after another, on a store like PostgreSQL.
// From then on, the shards move only if their node cannot keep them.
func TestShardsStayTogetherWithoutStoreLeader(t *testing.T) {
	t.Parallel()
	withTrio(t, func(w *testCluster, a, b, c *node) {
		restart := func(n *node) *node {
			t.Helper()
			if err := n.leave(w.Context()); err != nil {
				t.Fatal(err)
			}
			w.run(3 * time.Second)
			n = w.start(n.member.Name)
			w.run(3 * time.Second)
			return n
		}
		w.onLeader, w.leaderless = true, true
		a = restart(a)
		b = restart(b)
		w.stays(3*time.Second, a, b, c)
		c = restart(c)
		w.stays(3*time.Second, a)

		a.plant(&a.sick, errPlanted)
		w.settle(8*time.Second, b)
		a.plant(&a.sick, nil)
		w.stays(10*time.Second, b)
		b = restart(b)
		w.stays(3*time.Second, a)
		w.wantNoOutage()

		b.plant(&b.writeErr, cluster.ErrDenied) // the next in line cannot take over
		a.kill()
		w.settle(25*time.Second, c)
	})
}

// TestNodesDisagreeAboutThePlacement restarts each node with the setting, and then without it. Each
// restart may change who writes the placement.
func TestNodesDisagreeAboutThePlacement(t *testing.T) {
	t.Parallel()
	withTrio(t, func(w *testCluster, a, b, c *node) {
		nodes := []*node{a, b, c}
		w.elect("b")
		restart := func(i int, dissenters ...string) {
			t.Helper()
			if err := nodes[i].leave(w.Context()); err != nil {
				t.Fatal(err)
			}
			nodes[i] = w.start(nodes[i].member.Name)
			owners := nodes
			if w.onLeader && dissenters == nil {
				owners = nodes[1:2]
			}
			w.run(3 * time.Second)
			w.stays(3*time.Second, owners...)
			if got := nodes[i].controller.View().Dissenters(); !slices.Equal(got, dissenters) {
				t.Errorf("the dissenters are %v, want %v", got, dissenters)
			}
		}
		w.onLeader = true
		restart(1, "a", "c")
		restart(0, "c")
		restart(2)
		w.onLeader = false
		for i := range nodes {
			restart(2 - i)
		}
		w.wantNoOutage()
	})
}
