package health

import (
	"errors"
	"slices"

	"github.com/quern-io/quern/cluster"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/replicated"
)

// CanTakeShards reports whether a node has reported its activity, and has none of the problems for which
// another node would give up its shards.
func CanTakeShards(node *quernv1.NodeActivity) bool {
	return node != nil && !slices.ContainsFunc(node.GetFindings(), func(f *quernv1.Finding) bool {
		return slices.Contains([]string{"QuernNodeSick", "QuernStoreAway", "QuernConsulAway", "QuernClockOff"}, f.GetAlert())
	})
}

// findSickness reports a wrong clock, and why the node should leave its shards to other nodes.
func (f *Facts) findSickness(found *findings) {
	v := f.View
	if v == nil {
		return
	}
	if v.Skewed {
		effect := "keeps its shards but acquires no new ones"
		if v.Self.State == cluster.Joining {
			effect = "leaves its shards to the other nodes"
		}
		found.add(false, "QuernClockOff", "Correct the clock of the node or of the database.",
			"the clock is off by %.0f s: the node %s", v.Skew.Seconds(), effect)
	}
	// The causes that are left out have findings of their own.
	if v.Sick == nil || v.Skewed || v.Err != nil || f.Store.Stalled || (f.Store.Away && !v.Aside) {
		return
	}
	remedy := "Check the node's clock, and its connections to the store and to Consul. Its log has the errors."
	switch {
	case errors.Is(v.Sick, replicated.ErrSlowDisk):
		remedy = "Repair or replace the disk that holds the node's data directory, or stop the other programs that use it."
	case errors.Is(v.Sick, ErrSlowNode):
		remedy = "Check the node's network and its CPU quota, and stop the other programs that use its processors."
	case errors.Is(v.Sick, cluster.ErrDenied):
		remedy = "Give the node's Consul token the permission that the error names."
	}
	if v.Aside {
		found.add(false, "QuernNodeSick", remedy+" The node then returns by itself; after a relapse, that can take 4 minutes.",
			"the node has left its shards to the other nodes: %v", v.Sick)
		return
	}
	found.add(true, "QuernNodeSick", remedy+" It gives up its shards as soon as a healthy node can take them.",
		"the node is sick: %v", v.Sick)
}
