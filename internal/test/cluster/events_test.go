//go:build long

package cluster

import (
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/figure"
)

// TestShared runs the full range of events against three nodes on PostgreSQL.
func TestShared(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t, setting{nodes: 3, postgres: true, consul: true, rate: 1500})
	var old, before []byte // Consul snapshots
	w.all([]event{
		{"SIGTERM of a node, which joins again", planned, func(w *testCluster, o *observed) {
			terminate(w, o)
			join(w, o)
		}},
		{"drain and uncordon", planned, drain},
		{"all nodes restarted in turn", planned, restartAll},
		{"kill -9", takeover, func(w *testCluster, o *observed) {
			old = w.snapshot()
			kill(w, o, w.other())
			join(w, o)
		}},
		{"kill -9 of the one who places", takeover, func(w *testCluster, o *observed) {
			kill(w, o, w.placer())
			join(w, o)
		}},
		{"kill -9 and restart at once under its name", takeover, killAndRestart},
		{"SIGSTOP and SIGCONT", takeover, stop},
		{"cut from Consul", takeover, cutFromConsul},
		{"Consul stopped", unnoticed, stopConsul},
		{"kill -9 while Consul is away", 7 * time.Second, killWithoutConsul},
		{"cut from everything", takeover, cutFromEverything},
		{"lock keys deleted by hand", takeover, func(w *testCluster, o *observed) {
			before = w.snapshot()
			deleteLocks(w, o) // deleting the locks raises the shards' epochs
		}},
		{"Consul restored, the snapshot's holders there", takeover, func(w *testCluster, o *observed) { w.restore(before, o) }},
		{"Consul emptied", takeover, emptyConsul},
		{"Consul restored, the snapshot's holders gone", 25 * time.Second, func(w *testCluster, o *observed) { w.restore(old, o) }},
		{"PostgreSQL restarted", 2 * time.Second, restartPostgres},
	})
}

// TestTakeover kills each of three replicated nodes in turn, and so also the leaders of Raft and of
// the placement.
func TestTakeover(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t, setting{nodes: 3, replicated: true, consul: true, rate: 1500})
	// For so long after its start, a node probes a missing member twice, half a second apart.
	const probing = 6 * time.Second
	events := []event{{"kill -9 soon after the start", 3 * time.Second, func(w *testCluster, o *observed) {
		kill(w, o, w.any())
		join(w, o)
	}}}
	for node := 1; node <= w.nodes; node++ {
		events = append(events, event{"kill -9 of " + clusterproc.Name(node), 2500 * time.Millisecond, func(w *testCluster, o *observed) {
			hold(w.t, probing)
			kill(w, o, node)
			join(w, o)
		}})
	}
	w.all(events)
}

// TestMemory partitions and freezes nodes that use the memory store.
func TestMemory(t *testing.T) {
	w := newTestCluster(t, setting{nodes: 3, consul: true, rate: 1200})
	w.all([]event{
		{"SIGSTOP and SIGCONT", takeover, stop},
		{"cut from Consul", takeover, cutFromConsul},
		{"cut from everything", takeover, cutFromEverything},
	})
}

// TestMemoryHandedOver checks that nodes with the memory store transfer the grains' states when
// shards move to another node.
func TestMemoryHandedOver(t *testing.T) {
	w := newTestCluster(t, setting{nodes: 3, consul: true, rate: 1200})
	w.witness.Durable = true // no node is lost, so no write may be lost either
	w.all([]event{
		{"drain and uncordon", planned, drain},
		{"SIGTERM of a node, which joins again", planned, func(w *testCluster, o *observed) {
			terminate(w, o)
			join(w, o)
		}},
	})
}

// TestThreeServers runs a Consul server next to each node, and isolates the Consul leader,
// together with its node, from the other servers and nodes. It also isolates a
// Consul follower in the same way. It kills the Consul leader as well.
func TestThreeServers(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t, setting{nodes: 3, postgres: true, servers: true, rate: 1200})
	minority := func(name string, choose func(leader int) int) event {
		return event{name, takeover, func(w *testCluster, o *observed) {
			for side := range w.nodes {
				w.accepts(side + 1)
			}
			node := choose(w.leader())
			o.apart = node
			w.cut(node, clusterproc.Peers)
			w.accepts(node%3 + 1)
			o.from = clusterproc.Now()
			w.outlast(node)
			o.healed(node, patience/2)
			w.heal(node, clusterproc.Peers)
			o.healing = w.leaderless(node%3 + 1)
		}}
	}
	events := []event{
		{"the leading server of Consul killed and restarted", unnoticed, killLeader},
		minority("a server of Consul and a node cut off", func(leader int) int { return leader%3 + 1 }),
		minority("the leading server of Consul and a node cut off", func(leader int) int { return leader }),
	}
	w.all(events)
}

// killLeader restarts the leading Consul server to force an election. Shards can move on a busy machine, so
// only BenchmarkLimits requires that none does.
func killLeader(w *testCluster, _ *observed) {
	before, leader := w.owners(), w.leader()
	w.check(w.servers.Restart(leader))
	began := clusterproc.Now()
	w.accepts(leader%3 + 1)
	w.t.Logf("the leading server of Consul, beside n%d, was killed; the others took writes after %v", leader, time.Duration(clusterproc.Now()-began).Round(time.Millisecond))
	w.accepts(leader)
	hold(w.t, takeover)
	w.settle()
	figure.AtMost(w.t, "moved-keys", float64(len(w.movedKeys(before))), 0)
}

// leaderless measures the longest time for which Consul rejects writes after a partitioned server
// has reconnected. The reconnected server may have a higher Raft term, which forces a new
// election.
func (w *testCluster) leaderless(node int) (longest time.Duration) {
	w.t.Helper()
	for until := clusterproc.Now() + int64(takeover); clusterproc.Now() < until; hold(w.t, 50*time.Millisecond) {
		began := clusterproc.Now()
		w.accepts(node)
		longest = max(longest, time.Duration(clusterproc.Now()-began))
	}
	w.t.Logf("the servers of Consul took no writes for %v after the heal", longest.Round(time.Millisecond))
	return longest
}

// BenchmarkLimits checks the pauses and latencies that docs/reference/guarantees.md promises.
func BenchmarkLimits(b *testing.B) {
	figure.Measure(b, "TestShared", "TestReplicated", "TestTakeover", "TestMemory", "TestMemoryHandedOver", "TestThreeServers", "TestLoneNode",
		"TestClocksApart", "TestFailoverOfOneServer", "TestSeveralServers", "TestJoinBesideAMillionCounters", "TestManyNodes",
		"TestManyMixedNodes", "TestSaturation", "TestRestartedNodeIsReachedWhileConsulIsFrozen", "TestRestartAfterConsulWasRestored",
		"TestSlowDisk", "TestSlowDiskInUpgrade", "TestStarvedNode", "TestWrongClockStrandsNoShard", "TestCutOffFromPostgres", "TestDrills",
		"TestMachinesLeave", "TestZoneLost")
}
