//go:build long

package cluster

import (
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/clusterproc"
)

// TestLoneNode runs the faults and checks against a single node without Consul.
func TestLoneNode(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t, setting{nodes: 1, postgres: true, rate: 1000})
	w.all([]event{
		{"PostgreSQL restarted", 2 * time.Second, restartPostgres},
		{"kill -9 and restart", 2 * takeover, func(w *testCluster, o *observed) {
			killAndRestart(w, o)
			o.apart = 0 // there is no other side
		}},
		// The only guarantee is that the node recovers.
		{"cut from the store", 10 * time.Second, func(w *testCluster, o *observed) {
			w.cut(1, clusterproc.Store)
			hold(w.t, fault)
			o.healed(1, 10*time.Second)
			w.heal(1, clusterproc.Store)
			o.longer = fault
		}},
	})
}
