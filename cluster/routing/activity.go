package routing

import (
	"context"

	"google.golang.org/grpc"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// AskActivity fetches a node's recent activity. The argument "after" is the end time of the newest
// data point that the caller already has. The result is nil if the node runs an older release that
// does not report activity. AskActivity returns the same errors as Offer.
func (r *Router) AskActivity(ctx context.Context, node, addr string, after int64) (*quernv1.NodeActivity, error) {
	out, err := call(ctx, r, peerKey{node, addr}, func(ctx context.Context, c *grpc.ClientConn, o grpc.CallOption) (*quernv1.PeerServiceDescribeResponse, error) {
		return quernv1.NewPeerServiceClient(c).Describe(ctx, &quernv1.PeerServiceDescribeRequest{Activity: true, AfterMs: after}, o)
	})
	return out.GetActivity(), err
}

// StuckInboxes asks a node where the stuck messages of its shards are. A node that runs an older
// release reports no shards. StuckInboxes returns the same errors as Offer.
func (r *Router) StuckInboxes(ctx context.Context, node, addr string) ([]*quernv1.StuckInboxes, error) {
	out, err := call(ctx, r, peerKey{node, addr}, func(ctx context.Context, c *grpc.ClientConn, o grpc.CallOption) (*quernv1.PeerServiceDescribeResponse, error) {
		return quernv1.NewPeerServiceClient(c).Describe(ctx, &quernv1.PeerServiceDescribeRequest{Stuck: true}, o)
	})
	return out.GetStuck(), err
}
