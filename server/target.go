package server

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
)

// verifyTarget rejects a call that is addressed to another node, and identifies this node in the
// response. Addresses get reused, so without this check a standalone node or a node of another
// cluster could execute requests that were meant for the node that had the address before. Calls
// from clients name no target, and are always accepted.
func (c *core) verifyTarget(ctx context.Context) *failure.Error {
	to := metadata.ValueFromIncomingContext(ctx, wire.HeaderTo)
	if len(to) == 0 {
		return nil
	}
	var cluster []byte
	if c.peers != nil {
		cluster = c.peers.ClusterID()
	}
	self := wire.Identity(cluster, c.backend.Name())
	_ = grpc.SetHeader(ctx, metadata.Pairs(wire.HeaderBy, self)) // fails only if the call has already ended
	if len(to) != 1 || to[0] != self {
		return failure.New(failure.NotOwner, "the call reached %s, but is addressed to %s", wire.DescribeIdentity(self), wire.DescribeIdentity(to[0]))
	}
	theirs := metadata.ValueFromIncomingContext(ctx, wire.HeaderStoreCopy)
	if len(theirs) > 0 && c.peers != nil && wire.OtherCopy(theirs[0], c.peers.StoreCopy()) {
		return failure.New(failure.Unreachable, "%s uses another copy of the store: one of the two was restored from a backup", wire.DescribeIdentity(self))
	}
	return nil
}
