package sim_test

import "github.com/quern-io/quern/internal/node"

const (
	fetchedEntries path = "fetch of a transaction"
	heldGrains     path = "transaction with holds"
)

// nodePaths has the paths that only the metrics of a node show.
var nodePaths = map[path]string{
	messageAhead:   "quern_shard_messages_ahead_total",
	fetchedEntries: "quern_shard_transaction_fetches_total",
	heldGrains:     "quern_shard_transactions_with_holds_total",
}

// countNodePaths must be called once for each node, when it stops or when the run ends.
func (w *world) countNodePaths(n *node.Node) {
	for p, metric := range nodePaths {
		count := n.Metrics().GetOrCreateGauge(metric, nil).Get()
		w.mu.Lock()
		w.taken[p] += int(count)
		w.mu.Unlock()
	}
}
