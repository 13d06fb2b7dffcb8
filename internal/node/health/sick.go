package health

import (
	"slices"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// CanTakeShards reports whether a node has reported its activity, and has none of the problems for which
// another node would give up its shards.
func CanTakeShards(node *quernv1.NodeActivity) bool {
	return node != nil && !slices.ContainsFunc(node.GetFindings(), func(f *quernv1.Finding) bool {
		return slices.Contains([]string{"QuernNodeSick", "QuernStoreAway", "QuernConsulAway", "QuernClockOff"}, f.GetAlert())
	})
}
