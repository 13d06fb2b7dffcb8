package server

import (
	"context"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/stream"
)

// Peer is implemented by a Backend that is part of a cluster. If the server's backend is a Peer,
// other nodes can forward their clients' requests to this server, and the backend forwards
// requests for shards that this node does not own.
type Peer interface {
	stream.Peer
	// Offer, Copy, Highest, Deliver, Describe, PauseShards, Read, Maintain, Notices and ReportAttempt implement PeerService.
	Offer(ctx context.Context, in *quernv1.PeerServiceOfferRequest) (*quernv1.PeerServiceOfferResponse, error)
	Copy(ctx context.Context, in *quernv1.PeerServiceCopyRequest) (*quernv1.PeerServiceCopyResponse, error)
	Highest(ctx context.Context, in *quernv1.PeerServiceHighestRequest) (*quernv1.PeerServiceHighestResponse, error)
	Deliver(ctx context.Context, in *quernv1.PeerServiceDeliverRequest) (*quernv1.PeerServiceDeliverResponse, error)
	Describe(ctx context.Context, in *quernv1.PeerServiceDescribeRequest) (*quernv1.PeerServiceDescribeResponse, error)
	PauseShards(ctx context.Context, in *quernv1.PeerServicePauseShardsRequest) (*quernv1.PeerServicePauseShardsResponse, error)
	Read(ctx context.Context, in *quernv1.PeerServiceReadRequest) (*quernv1.PeerServiceReadResponse, error)
	Maintain(ctx context.Context, in *quernv1.PeerServiceMaintainRequest) (*quernv1.PeerServiceMaintainResponse, error)
	Notices(ctx context.Context, in *quernv1.PeerServiceNoticesRequest) (*quernv1.PeerServiceNoticesResponse, error)
	ReportAttempt(ctx context.Context, in *quernv1.PeerServiceReportAttemptRequest) (*quernv1.PeerServiceReportAttemptResponse, error)
}

// watchHops returns the number of nodes that have forwarded a watch.
func watchHops(ctx context.Context) uint32 {
	hops := metadata.ValueFromIncomingContext(ctx, wire.HeaderHops)
	if len(hops) == 0 {
		return 0
	}
	n, err := strconv.ParseUint(hops[0], 10, 32)
	if err != nil {
		return 0
	}
	return uint32(n)
}

// peerMethods are the methods of PeerService. They are served only over gRPC, and only by cluster
// nodes.
var peerMethods = []binding{
	peerMethod(quernv1.PeerService_Offer_FullMethodName, Peer.Offer),
	peerMethod(quernv1.PeerService_Copy_FullMethodName, Peer.Copy),
	peerMethod(quernv1.PeerService_Highest_FullMethodName, Peer.Highest),
	peerMethod(quernv1.PeerService_Deliver_FullMethodName, Peer.Deliver),
	peerMethod(quernv1.PeerService_Describe_FullMethodName, Peer.Describe),
	peerMethod(quernv1.PeerService_PauseShards_FullMethodName, Peer.PauseShards),
	peerMethod(quernv1.PeerService_Read_FullMethodName, Peer.Read),
	peerMethod(quernv1.PeerService_Maintain_FullMethodName, Peer.Maintain),
	peerMethod(quernv1.PeerService_Notices_FullMethodName, Peer.Notices),
	peerMethod(quernv1.PeerService_ReportAttempt_FullMethodName, Peer.ReportAttempt),
}

// peerMethod returns the binding of a method that only nodes may call.
func peerMethod[Q, R any, PQ stream.Message[Q]](procedure string, do func(Peer, context.Context, *Q) (*R, error)) binding {
	return answered[Q, R, PQ](admit.PeerKind, procedure, func(ctx context.Context, c *core, in *Q) (*R, error) {
		if !c.control.FromNode(ctx) {
			return nil, c.control.NotNode()
		}
		return do(c.peers, ctx, in)
	})
}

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
	self := wire.Identity(cluster, c.cfg.Backend.Name())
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
