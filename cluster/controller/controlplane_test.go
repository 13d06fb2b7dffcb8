//go:build long

package controller_test

import (
	"flag"
	"testing"
	"time"
)

var (
	scaleNodes  = flag.Int("nodes", 64, "the number of nodes in TestControlPlane")
	scaleShards = flag.Uint("shards", 256, "the number of shards in TestControlPlane")
)

// TestControlPlane simulates a large cluster, and logs what each event costs. The flags -nodes and
// -shards set the size. The figures in docs/reference/operations.md come from this test.
func TestControlPlane(t *testing.T) {
	t.Parallel()
	atScale(t, *scaleNodes, uint32(*scaleShards), func(w *largeCluster) {
		w.measure("none", func() {})
		loss := w.measure("loss", func() { w.lose(false) })
		w.measure("join", func() { w.join("new") })
		leader := w.measure("loss of the leader", func() { w.lose(true) })
		// The larger the cluster, the longer the nodes take to elect a leader and to read its placement.
		if loss.served > 5*time.Second || leader.served > 6*time.Second {
			t.Errorf("the shards of a lost node were served after %v, and those of the leader after %v", loss.served, leader.served)
		}
		w.join("newer")
		w.agree(time.Minute)
		pass(calm)
		w.measure("rolling restart", w.restartAll)
		w.starve()
		w.measure("end of starvation", func() {})
	})
}
