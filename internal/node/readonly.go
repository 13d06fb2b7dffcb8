package node

import (
	"context"

	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// SetReadOnly makes all shards refuse writes, or accept them again; see quern.Node. The setting is stored
// among the blocks of each shard, so it also applies to later owners.
func (n *Node) SetReadOnly(ctx context.Context, readOnly bool) error {
	if name := n.ignoresBlocks(); readOnly && name != "" {
		return failure.New(failure.ConditionFailed, "node %s runs a release that cannot be made read-only: upgrade it, or stop the clients instead", name)
	}
	return n.maintainShards(ctx, &maintenance{Step: &quernv1.PeerServiceMaintainRequest_ReadOnly{ReadOnly: readOnly}})
}
