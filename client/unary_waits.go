package client

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// maxUnaryWaits is how many blocking writes a unary client sends at a time. A node accepts only a few more calls on one
// connection, and gRPC holds back the rest. Without this limit, the waiters for a lock would hold back its release.
const maxUnaryWaits = 4000

// unaryWait sends a blocking write as soon as there is room for it.
func (c *Client) unaryWait(ctx context.Context, op *handles.Operation) error {
	select {
	case c.unaryWaits <- struct{}{}:
		defer func() { <-c.unaryWaits }()
		return c.unaryOnce(ctx, op)
	default:
	}
	if q, ok := op.Request.(*quernv1.LockServiceAcquireRequest); ok && op.IdempotencyKey == "" {
		return c.unaryLockBehindWaiters(ctx, op, q)
	}
	select {
	case c.unaryWaits <- struct{}{}:
		defer func() { <-c.unaryWaits }()
		return c.unaryOnce(ctx, op)
	case <-ctx.Done():
		return contextEnded(ctx.Err())
	}
}

// unaryLockBehindWaiters sends a request for a lock that has found no room. As on a stream (see overflow.go), the request
// is sent without its wait at first, and again if the wait ends before there is room.
func (c *Client) unaryLockBehindWaiters(ctx context.Context, op *handles.Operation, q *quernv1.LockServiceAcquireRequest) error {
	ends := time.Now().Add(q.GetWait().AsDuration())
	shortened := proto.CloneOf(q)
	op.Request = shortened
	defer func() { op.Request = q }()

	shortened.Wait = nil
	err := c.unaryOnce(ctx, op)
	if a, _ := op.Reply.(*quernv1.LockServiceAcquireResponse); err != nil || a.GetHeld() {
		return err
	}
	over := time.NewTimer(time.Until(ends))
	defer over.Stop()
	select {
	case c.unaryWaits <- struct{}{}:
		defer func() { <-c.unaryWaits }()
		shortened.Wait = durationpb.New(max(time.Until(ends), 0))
	case <-over.C:
	case <-ctx.Done():
		return contextEnded(ctx.Err())
	}
	return c.unaryOnce(ctx, op)
}
