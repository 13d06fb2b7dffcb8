package controller_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
)

// fail makes a node's store fail with the given error. A nil error makes the store recover.
func (n *node) fail(why error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.failing = why
}

// TestStoreFails checks that a node whose store cannot commit releases its shards immediately,
// even if that node is the leader. The node must rejoin when the store recovers.
func TestStoreFails(t *testing.T) {
	t.Parallel()
	for which, whose := range []string{"who led", "who did not lead"} {
		t.Run(whose, func(t *testing.T) {
			t.Parallel()
			bubble(t, 1, 64, true, func(w *testCluster) {
				w.confirms = true
				nodes := []*node{w.start("a"), w.start("b"), w.start("c")}
				w.settle(10*time.Second, nodes...)
				w.run(10 * time.Second)
				w.gap()
				nodes[which].fail(errors.New("no majority"))
				w.settle(3*time.Second, append(nodes[:which:which], nodes[which+1:]...)...)
				if gap := w.gap(); gap > 2900*time.Millisecond {
					t.Errorf("a shard had no answer for %v", gap)
				}
				w.run(time.Minute)
				if n := nodes[which].count(); n != 0 {
					t.Errorf("it serves %d shards", n)
				}
				nodes[which].fail(nil)
				w.settle(5*time.Second, nodes...)
				w.run(time.Minute) // an earlier failure would put the node on probation
				// The authority recovers before the store does.
				nodes[which].client.Stall()
				nodes[which].fail(errors.New("no majority"))
				w.run(20 * time.Second)
				nodes[which].client.Resume()
				w.run(10 * time.Second)
				w.settle(0, append(nodes[:which:which], nodes[which+1:]...)...)
				nodes[which].fail(nil)
				w.settle(5*time.Second, nodes...)
				// If all stores fail at the same time, no node can take over. All nodes serve
				// again after the recovery.
				for _, n := range nodes {
					n.fail(errors.New("no majority"))
				}
				w.run(time.Minute)
				for _, n := range nodes {
					n.fail(nil)
				}
				w.settle(10*time.Second, nodes...)
			})
		})
	}
}

// TestLeftBehind checks that a node without the store and the authority stops its shards once it knows that the others have both.
func TestLeftBehind(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 8, true, func(w *testCluster) {
		w.confirms = true
		w.checkTTL = time.Hour
		n := w.startMonitored()[1]
		n.client.Stall()
		w.run(3 * time.Second)
		owns := func() bool {
			return slices.ContainsFunc(n.controller.View().Shards, func(r controller.Route) bool { return r.Member == n.member.Incarnation })
		}
		n.fail(errPlanted)
		w.run(4 * time.Second)
		if !owns() {
			t.Error("it has left its shards, although the others may be unable to take them")
		}
		n.fail(errCutOff)
		w.run(time.Second) // one renewal may have to time out first
		if owns() {
			t.Error("it still owns shards, although it has been left behind")
		}
	})
}

// TestFilling checks that a node whose replica is catching up is a member but has no shards. Once
// the replica has caught up, the node still gets no shards while its clock is skewed.
func TestFilling(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 64, true, func(w *testCluster) {
		w.confirms, w.filling = true, true
		a, b := w.start("a"), w.start("b")
		w.run(10 * time.Second)
		if a.count()+b.count() != 0 {
			t.Errorf("they serve %d and %d shards", a.count(), b.count())
		}
		a.controller.Filled(w.Context())
		w.settle(5*time.Second, a)
		if v := a.controller.View(); len(v.Members) != 2 || v.Members[1].State != cluster.Joining {
			t.Errorf("the members are %+v", v.Members)
		}
		// In the meantime, the shards of the node's previous process go to other nodes.
		a.kill()
		a = w.start("a")
		b.controller.Filled(w.Context())
		w.settle(5*time.Second, b)
		a.setSkew(time.Minute)
		a.controller.Filled(w.Context())
		w.run(5 * time.Second)
		w.settle(0, b)
		a.setSkew(0)
		w.settle(10*time.Second, a, b)
		if err := a.controller.Leave(context.Background()); err != nil {
			t.Error(err)
		}
	})
}
