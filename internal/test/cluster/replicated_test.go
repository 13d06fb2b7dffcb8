//go:build long

package cluster

import (
	"os"
	"regexp"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/clusterproc"
)

// TestReplicated runs the full range of events against three nodes on the replicated store.
func TestReplicated(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t, setting{nodes: 3, replicated: true, consul: true, rate: 1500})
	var snapshot []byte
	w.all([]event{
		{"SIGTERM of a node, which joins again", planned, func(w *testCluster, o *observed) {
			terminate(w, o)
			join(w, o)
		}},
		{"drain and uncordon", planned, drain},
		{"all nodes restarted in turn", planned, restartAll},
		{"kill -9 of raft's leader", takeover, killStoreLeader},
		{"kill -9 and restart at once under its name", takeover, killAndRestart},
		{"a folder lost", takeover, loseFolder},
		{"SIGSTOP and SIGCONT", takeover, stop},
		{"cut from the other nodes", takeover, cutFromPeers},
		{"cut from Consul", takeover, cutFromConsul},
		{"Consul stopped", unnoticed, stopConsul},
		{"kill -9 while Consul is away", 7 * time.Second, killWithoutConsul},
		{"cut from everything", takeover, cutFromEverything},
		{"lock keys deleted by hand", takeover, func(w *testCluster, o *observed) {
			snapshot = w.snapshot()
			deleteLocks(w, o)
		}},
		{"Consul restored", takeover, func(w *testCluster, o *observed) { w.restore(snapshot, o) }},
		{"Consul emptied", takeover, emptyConsul},
		{"all killed", 0, killAll},
	})
}

var leaderLine = regexp.MustCompile(`msg=leader .*node=(\S+)`)

// killStoreLeader kills the Raft leader. Keys on the other nodes should only have to wait for an
// election.
func killStoreLeader(w *testCluster, o *observed) {
	log, err := os.ReadFile(w.cluster.LogFile(1))
	w.check(err)
	leaders := leaderLine.FindAllSubmatch(log, -1)
	for node := 1; node <= w.nodes; node++ {
		if clusterproc.Name(node) == string(leaders[len(leaders)-1][1]) {
			owners := w.owners()
			o.spared = func(key uint32) bool { return owners[counterKey(key)] != clusterproc.Name(node) }
			kill(w, o, node)
			join(w, o)
			return
		}
	}
	w.t.Fatalf("no node is the last of the leaders %s", leaders)
}

// loseFolder kills a node and restarts it with an empty data directory. Once that node is a voter
// again, loseFolder kills a second node.
func loseFolder(w *testCluster, o *observed) {
	node := w.any()
	kill(w, o, node)
	w.check(w.cluster.Lose(node))
	join(w, o)
	w.settle()
	w.votes()
	kill(w, o, node%w.nodes+1)
	join(w, o)
}

// cutFromPeers separates a node from the other nodes but not from Consul. The separated node must
// release its shards.
func cutFromPeers(w *testCluster, o *observed) {
	node := w.any()
	o.apart = node
	w.cut(node, clusterproc.Peers)
	w.outlast(node)
	o.healed(node, patience/2)
	w.heal(node, clusterproc.Peers)
}

// killAll kills all nodes at the same time, as a power failure would. The cluster must recover as
// soon as two nodes have restarted.
func killAll(w *testCluster, o *observed) {
	for node := 1; node <= w.nodes; node++ {
		w.cluster.Node(node).Kill()
	}
	w.away = w.any()
	for node := 1; node <= w.nodes; node++ {
		if node != w.away {
			w.start(node)
		}
	}
	for node := 1; node <= w.nodes; node++ {
		if node != w.away {
			w.ready(node)
		}
	}
	o.from = clusterproc.Now()
	o.longer = takeover
	w.settle()
	join(w, o)
}
