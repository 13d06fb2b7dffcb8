package sim_test

import (
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/reach"
)

const (
	fetchedEntries path = "fetch of a transaction"
	heldGrains     path = "transaction with holds"
)

// nodePaths has the paths that only the metrics of a node show.
var nodePaths = map[path]reach.Path{
	messageAhead:      reach.MessageAhead,
	carriedMessage:    reach.Carryover,
	overflowedMessage: reach.Overflow,
	fetchedEntries:    reach.Fetch,
	heldGrains:        reach.Holds,
}

// countNodePaths must be called once for each node, when it stops or when the run ends.
func (w *world) countNodePaths(n *node.Node) {
	for p, metric := range nodePaths {
		count := metric.Count(n.Metrics())
		w.mu.Lock()
		w.taken[p] += count
		w.mu.Unlock()
	}
}
