package controller_test

import (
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
