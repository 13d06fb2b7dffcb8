package server

import (
	"context"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// liveMethods are the methods of GrainService that stream a feed's entries or a read's replies.
// Both listeners serve them. Package handles does the work on top of the backend, so a stream
// continues when its grain moves to another node.
var liveMethods = []endpoint{
	watching[quernv1.GrainServiceFollowRequest](&handles.WatchMethod{
		Method:  &handles.Method{Kind: "grain", Name: "Follow", Procedure: quernv1.GrainService_Follow_FullMethodName},
		Request: func(key string) proto.Message { return &quernv1.GrainServiceFollowRequest{Key: key} },
	}, serveLive),
	watching[quernv1.GrainServiceWatchRequest](&handles.WatchMethod{
		Method:  &handles.Method{Kind: "grain", Name: "Watch", Procedure: quernv1.GrainService_Watch_FullMethodName},
		Request: func(key string) proto.Message { return &quernv1.GrainServiceWatchRequest{Key: key} },
	}, serveLive),
}

// serveLive serves GrainService.Follow and GrainService.Watch.
func serveLive(ctx context.Context, b Backend, c *watchCaller, in keyedMessage, to sink) error {
	announced := false
	send := func(u *handles.Update, m proto.Message) error {
		if !announced {
			announced = true
			c.transport.answered(ctx, u.Origin)
		}
		if err := to.Send(m); err != nil {
			return sendError{err}
		}
		return nil
	}
	switch in := in.(type) {
	case *quernv1.GrainServiceFollowRequest:
		return handles.FollowFeed(ctx, b, in, c.heartbeat, func(u *handles.Update) error { return send(u, followResponse(u)) })
	case *quernv1.GrainServiceWatchRequest:
		return handles.WatchRead(ctx, b, in, c.heartbeat, func(u *handles.Update) error {
			return send(u, &quernv1.GrainServiceWatchResponse{Reply: u.Reply, Heartbeat: u.Heartbeat})
		})
	default:
		return failure.New(failure.UnknownMethod, "%T is not a request to follow a feed or to watch a read", in)
	}
}

func followResponse(u *handles.Update) *quernv1.GrainServiceFollowResponse {
	out := &quernv1.GrainServiceFollowResponse{Cursor: u.Cursor, Entries: make([]*quernv1.FeedEntry, len(u.Entries))}
	if !u.CursorTime.IsZero() {
		out.CursorTime = timestamppb.New(u.CursorTime)
	}
	for i, e := range u.Entries {
		out.Entries[i] = &quernv1.FeedEntry{Seq: e.Seq, Time: timestamppb.New(e.Time), Value: e.Value}
	}
	return out
}
