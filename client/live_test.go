package client_test

import (
	"errors"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// nodeWithoutPolls refuses every operation, like a node that lacks the operation's method.
type nodeWithoutPolls struct {
	quernv1.UnimplementedGrainServiceServer
}

func (nodeWithoutPolls) Stream(s quernv1.GrainService_StreamServer) error {
	for out := helloFrame; ; {
		if err := s.Send(out); err != nil {
			return err
		}
		m, err := s.Recv()
		if err != nil {
			return err
		}
		out = &quernv1.GrainServiceStreamResponse{Pong: m.GetPing()}
		for _, o := range m.GetOperations() {
			out.Replies = append(out.Replies, &quernv1.StreamReply{Id: o.GetId(), Error: &quernv1.StreamError{Reason: failure.UnknownMethod.String()}})
		}
	}
}

func TestFollowingOnAnEarlierRelease(t *testing.T) {
	t.Parallel()
	lis, g := listen(t), grpc.NewServer()
	quernv1.RegisterGrainServiceServer(g, nodeWithoutPolls{})
	go func() { _ = g.Serve(lis) }()
	defer g.Stop()
	c, err := client.DialWith(t.Context(), lis.Addr().String(), client.Options{GRPC: true})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	err = handles.FollowFeed(t.Context(), c, &quernv1.GrainServiceFollowRequest{Kind: "Room", Feed: "lines", Key: "k"}, 0, nil)
	if !errors.Is(err, failure.StateTooNew) || c.Stats().Retries > 0 || !strings.Contains(err.Error(), "node n runs a release of Quern that cannot") {
		t.Errorf("got %v, want an error that asks for an upgrade", err)
	}
}
