package client

import (
	"context"
	"math"

	"google.golang.org/grpc"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// ListHistory returns the past states of a grain; see HistoryService.
//
// Audience: operators.
func (c *Client) ListHistory(ctx context.Context, in *quernv1.HistoryServiceListRequest) (*quernv1.HistoryServiceListResponse, error) {
	out := new(quernv1.HistoryServiceListResponse)
	return out, c.read(ctx, quernv1.HistoryService_List_FullMethodName, in, out, grpc.MaxCallRecvMsgSize(math.MaxInt32))
}

// PutBack gives grains the states and collections that they had at a time; see HistoryService.
//
// Audience: operators.
func (c *Client) PutBack(ctx context.Context, in *quernv1.HistoryServicePutBackRequest) (*quernv1.HistoryServicePutBackResponse, error) {
	out := new(quernv1.HistoryServicePutBackResponse)
	return out, c.ask(ctx, quernv1.HistoryService_PutBack_FullMethodName, in, out, grpc.MaxCallRecvMsgSize(math.MaxInt32))
}
