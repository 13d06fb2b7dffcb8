//go:build long

package cluster

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/figure"
)

// TestJoinBesideAMillionCounters adds a fourth node to a cluster with a million counters. The new
// node must get its share of the shards quickly, with little effect on latency.
func TestJoinBesideAMillionCounters(t *testing.T) {
	const newcomer, counters, together = 4, 1_000_000, 10_000
	w := newTestCluster(t, setting{nodes: newcomer, postgres: true, consul: true, rate: 1500})
	w.cluster.Node(newcomer).Kill()
	w.away = newcomer
	w.settle()
	for from := 0; from < counters; from += together {
		b := handles.NewBatch(w.readers[from/together%3])
		for i := range together {
			b.CounterAdd(fmt.Sprint("many", from+i), 1)
		}
		w.check(b.Do(soon(t)))
	}

	w.load.begin()
	hold(t, takeover)
	w.start(newcomer)
	w.ready(newcomer)
	began := clusterproc.Now()
	w.away = 0
	w.settle()
	took := time.Duration(clusterproc.Now() - began)
	hold(t, around)
	ops := w.load.end()
	owners := w.owners()
	others := slices.DeleteFunc(slices.Clone(ops), func(op clusterproc.Op) bool {
		return op.Kind != clusterproc.Add && op.Kind != clusterproc.Get || owners[counterKey(op.Key)] == clusterproc.Name(newcomer)
	})
	t.Logf("of the keys that stayed: %v, and %v", slowest(others, 0, began), slowest(others, began, clusterproc.Now()))
	usual, joining := slowest(ops, 0, began), slowest(ops, began, clusterproc.Now())
	t.Logf("the fourth node had its share after %v; the slowest hundredth of all calls took %v, and %v while it joined", took, usual, joining)
	figure.Within(t, "join", took, takeover)
	figure.Within(t, "p99", joining, 2*usual+planned)
	if v := w.witness.Judge(ops, w.read()); len(v.Wrong) > 0 {
		t.Error(v.Wrong)
	}
}

// slowest returns the p99 latency of the calls that were due in the given time range. The
// clients on the new node's side are ignored, because they had no node to call before the new node
// started.
func slowest(ops []clusterproc.Op, from, to int64) time.Duration {
	var took []int64
	for i := range ops {
		if op := &ops[i]; op.Due >= from && op.Due < to && op.Side != 4 {
			took = append(took, op.End-op.Due)
		}
	}
	if len(took) == 0 {
		return 0
	}
	slices.Sort(took)
	return time.Duration(took[len(took)*99/100]).Round(time.Microsecond)
}
