package server_test

import (
	"context"
	"io"
	"testing"
	"time"

	"google.golang.org/grpc/status"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A member is a fake cluster node that owns all shards.
type member struct{ *fake }

func (member) Again(_ *handles.Operation, _ time.Time, _ op.Completer, err error) error {
	return err
}

func (m member) OpenSessionHere(shard uint32, done func(string, uint64, error)) {
	m.OpenSession(shard, done)
}

func (m member) CloseSessionHere(shard uint32, id string, done func(uint64, error)) {
	m.CloseSession(shard, id, done)
}
func (member) ClusterID() []byte { return []byte("cluster") }
func (member) StoreCopy() string { return "" }

func (member) Offer(context.Context, *quernv1.PeerServiceOfferRequest) (*quernv1.PeerServiceOfferResponse, error) {
	return &quernv1.PeerServiceOfferResponse{}, nil
}

// Copy implements server.Peer.
func (member) Copy(context.Context, *quernv1.PeerServiceCopyRequest) (*quernv1.PeerServiceCopyResponse, error) {
	return &quernv1.PeerServiceCopyResponse{}, nil
}

func (member) Read(context.Context, *quernv1.PeerServiceReadRequest) (*quernv1.PeerServiceReadResponse, error) {
	return &quernv1.PeerServiceReadResponse{}, nil
}

func (member) PauseShards(context.Context, *quernv1.PeerServicePauseShardsRequest) (*quernv1.PeerServicePauseShardsResponse, error) {
	return &quernv1.PeerServicePauseShardsResponse{}, nil
}

func (member) ReportAttempt(context.Context, *quernv1.PeerServiceReportAttemptRequest) (*quernv1.PeerServiceReportAttemptResponse, error) {
	return &quernv1.PeerServiceReportAttemptResponse{}, nil
}

func (member) Maintain(context.Context, *quernv1.PeerServiceMaintainRequest) (*quernv1.PeerServiceMaintainResponse, error) {
	return &quernv1.PeerServiceMaintainResponse{}, nil
}

func (member) Notices(context.Context, *quernv1.PeerServiceNoticesRequest) (*quernv1.PeerServiceNoticesResponse, error) {
	return &quernv1.PeerServiceNoticesResponse{}, nil
}

func (member) Describe(context.Context, *quernv1.PeerServiceDescribeRequest) (*quernv1.PeerServiceDescribeResponse, error) {
	return &quernv1.PeerServiceDescribeResponse{}, nil
}

func (member) Deliver(context.Context, *quernv1.PeerServiceDeliverRequest) (*quernv1.PeerServiceDeliverResponse, error) {
	return &quernv1.PeerServiceDeliverResponse{}, nil
}

func (member) Highest(context.Context, *quernv1.PeerServiceHighestRequest) (*quernv1.PeerServiceHighestResponse, error) {
	return &quernv1.PeerServiceHighestResponse{}, nil
}

// TestNumbersOfSessions checks that the number of session references is limited. It also checks
// that an operation gets no session if its session reference is undefined, belongs to another
// shard, or was announced without marks_resent.
func TestNumbersOfSessions(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	stream, err := quernv1.NewGrainServiceClient(plain(t, start(t, member{&fake{}}).GRPCAddr())).Stream(ctx)
	if err != nil {
		t.Fatal(err)
	}
	send := func(q *quernv1.GrainServiceStreamRequest) {
		if err := stream.Send(q); err != nil && err != io.EOF { //nolint:errorlint // it is never wrapped
			t.Fatal(err)
		}
	}
	const id = "0123456789abcdef"
	shard := keyspace.Shard("k", 256)
	operation := func(id uint64, session uint32) *quernv1.StreamOperation {
		return &quernv1.StreamOperation{Id: id, Method: 1, Request: []byte{0x0a, 1, 'k'}, Number: 1, Session: session}
	}
	send(&quernv1.GrainServiceStreamRequest{Node: "other"})
	send(&quernv1.GrainServiceStreamRequest{
		Methods: []*quernv1.StreamMethod{{Ref: 1, Procedure: "/quern.v1.CounterService/Add"}},
		Sessions: []*quernv1.StreamSession{
			{Shard: shard, Ref: 10, Id: []byte(id)},
			{Shard: shard, Ref: 16_384, Id: []byte(id), MarksResent: true},
			{Shard: shard ^ 1, Ref: 9, Id: []byte(id), MarksResent: true},
		},
		Operations: []*quernv1.StreamOperation{operation(1, 16_384), operation(2, 7), operation(3, 1<<31), operation(4, 9), operation(5, 10)},
	})
	reasons := make(map[uint64]string)
	for len(reasons) < 5 {
		r, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		for _, reply := range r.GetReplies() {
			reasons[reply.GetId()] = reply.GetError().GetReason()
		}
	}
	expired := failure.SessionExpired.String()
	if reasons[1] != "" || reasons[2] != expired || reasons[3] != expired || reasons[4] != expired || reasons[5] != failure.UnknownMethod.String() {
		t.Errorf("answered were %v", reasons)
	}
	send(&quernv1.GrainServiceStreamRequest{Sessions: []*quernv1.StreamSession{{Shard: 1, Ref: 16_385, Id: []byte(id)}}})
	for err == nil {
		_, err = stream.Recv()
	}
	if e, ok := wire.FromStatus(status.Convert(err)); !ok || e.Reason != failure.InvalidField {
		t.Errorf("the stream ended with %v", err)
	}
}
