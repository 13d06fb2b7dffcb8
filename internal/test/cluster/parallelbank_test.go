//go:build system || long

package cluster

import (
	"os"

	"github.com/quern-io/quern/internal/test/cluster/testdata/bank/ledger"
	"github.com/quern-io/quern/internal/test/rig/manycores"
	"github.com/quern-io/quern/serve"
)

const (
	// parallelBank is like the program presentBank, but commits on the parallel paths.
	parallelBank = "parallel bank"
	// parallelEnv is the environment variable that turns the test binary into that program.
	parallelEnv = "QUERN_TEST_CLUSTER_PARALLEL"
)

func parallelBankMain() {
	manycores.Force()
	serve.Main(append(ledger.Loans(), ledger.Kind, ledger.Vaults, ledger.Peers)...)
}

// awaitParallel waits until a node that runs parallelBank has taken each parallel path.
func (w *testCluster) awaitParallel(node int) {
	w.t.Helper()
	manycores.Await(w.t, w.store, w.cluster.Node(node).PID(), func() string {
		log, err := os.ReadFile(w.cluster.LogFile(node))
		w.check(err)
		return string(log)
	})
}
