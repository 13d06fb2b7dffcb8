package controller_test

import (
	"context"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
)

// putOrder writes an order, as any node does on behalf of an operator.
func (w *testCluster) putOrder(by *node, name string, o cluster.Order) {
	w.Helper()
	if err := by.client.PutOrder(w.Context(), name, o); err != nil {
		w.Fatal(err)
	}
}

// TestOrders checks that a drained node hands over all its shards without an interruption. The
// node gets its share back when it restarts or the drain order is cleared. A cordoned node gets no
// shards, even after it has restarted or the authority was wiped.
func TestOrders(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 64, true, func(w *testCluster) {
		nodes := []*node{w.start("a"), w.start("b"), w.start("c")}
		w.settle(10*time.Second, nodes...)
		w.gap()
		again := func() {
			w.Helper()
			nodes[2].kill()
			w.settle(10*time.Second, nodes[:2]...) // c was killed
			nodes[2] = w.start("c")
		}
		w.putOrder(nodes[0], "c", cluster.Order{Drains: nodes[2].member.Incarnation})
		w.settle(10*time.Second, nodes[:2]...) // c is drained
		if gap := w.gap(); gap > 100*time.Millisecond {
			t.Errorf("a shard that was drained had no owner for %v", gap)
		}
		if m := nodes[0].controller.Moves(); m.Received < 10 || m.Received > 12 || m.Longest == 0 || m.Longest > 100*time.Millisecond {
			t.Errorf("a was handed %+v", m)
		}
		w.putOrder(nodes[0], "c", cluster.Order{})
		w.settle(10*time.Second, nodes...) // the order was cleared
		w.putOrder(nodes[0], "c", cluster.Order{Drains: nodes[2].member.Incarnation})
		w.settle(10*time.Second, nodes[:2]...) // c is drained again
		again()
		w.settle(10*time.Second, nodes...) // c has restarted, which ends the drain
		w.putOrder(nodes[1], "c", cluster.Order{Cordoned: true})
		again()
		w.run(10 * time.Second)
		w.settle(10*time.Second, nodes[:2]...) // c is cordoned and has restarted
		w.consul.Empty()
		w.run(20 * time.Second)
		w.settle(10*time.Second, nodes[:2]...) // c is still cordoned after the authority was wiped
		again()
		w.run(10 * time.Second)
		w.settle(10*time.Second, nodes[:2]...) // c is still cordoned after another restart
		w.putOrder(nodes[1], "c", cluster.Order{})
		w.settle(10*time.Second, nodes...) // c is no longer cordoned
	})
}

// lateCordons is an authority in which the announcement of a cordon fails, and still takes effect after a delay.
type lateCordons struct {
	cluster.Authority

	delay time.Duration
}

func (a lateCordons) Announce(ctx context.Context, s cluster.Session, state cluster.State) error {
	if state != cluster.Cordoned {
		return a.Authority.Announce(ctx, s, state)
	}
	time.AfterFunc(a.delay, func() { _ = a.Authority.Announce(context.WithoutCancel(ctx), s, state) })
	return cluster.ErrUnreachable
}

func TestFailedAnnouncementIsTakenBack(t *testing.T) {
	t.Parallel()
	for _, delay := range []time.Duration{0, 3 * time.Second} {
		bubble(t, 1, 8, true, func(w *testCluster) {
			w.authority = func(a cluster.Authority) cluster.Authority { return lateCordons{a, delay} }
			a, b := w.start("a"), w.start("b")
			w.settle(10*time.Second, a, b)
			w.putOrder(a, "b", cluster.Order{Cordoned: true})
			w.run(time.Second)
			w.putOrder(a, "b", cluster.Order{})
			w.run(10 * time.Second)
			for _, m := range a.controller.View().Members {
				if m.State != cluster.Ready {
					t.Errorf("after an announcement that was %v late, %s is %s", delay, m.Name, m.State)
				}
			}
		})
	}
}
