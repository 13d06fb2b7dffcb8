package programs_test

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"

	"connectrpc.com/connect"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/spec"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/messages/quern/v1/quernv1connect"
)

// This file sends transactions as programs in other languages do: once, to any node, and without a session.

func httpAddressOf(i int) string { return strings.TrimSuffix(addressOf(i), "7411") + "7412" }

// protocolFor chooses how a transaction travels. Half of them take the Go client.
func (c *cluster) protocolFor(call *spec.Call, remote *client.Client) handles.Invoker {
	n := call.Steps[0].Script.ID
	switch node := n / 4 % c.nodes; n % 4 {
	case 0:
		return overGRPC{c, node}
	case 1:
		return overHTTP{c, node}
	default:
		return remote
	}
}

func (c *cluster) connect(ctx context.Context, address string) (net.Conn, error) {
	return c.machines.Network.Host("10.0.1.1").Dial(ctx, address)
}

type overGRPC struct {
	*cluster

	node int
}

// Invoke implements handles.Invoker.
func (o overGRPC) Invoke(ctx context.Context, op *handles.Operation) error {
	conn, err := grpc.NewClient("passthrough:///"+addressOf(o.node),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(o.connect))
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.Invoke(ctx, op.Method.Procedure, op.Request, op.Reply); err != nil {
		return failureOf(status.Convert(err))
	}
	return nil
}

type overHTTP struct {
	*cluster

	node int
}

// Invoke implements handles.Invoker.
func (o overHTTP) Invoke(ctx context.Context, op *handles.Operation) error {
	transport := &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(ctx context.Context, _, address string) (net.Conn, error) { return o.connect(ctx, address) },
	}
	service := quernv1connect.NewTransactionServiceClient(&http.Client{Transport: transport}, "http://"+httpAddressOf(o.node), connect.WithProtoJSON())
	request, _ := op.Request.(*quernv1.TransactionServiceCommitRequest)
	reply, err := service.Commit(ctx, request)
	if e, ok := errors.AsType[*connect.Error](err); ok {
		encoded := &spb.Status{Code: int32(e.Code()), Message: e.Message()}
		for _, detail := range e.Details() {
			encoded.Details = append(encoded.Details, &anypb.Any{TypeUrl: "type.googleapis.com/" + detail.Type(), Value: detail.Bytes()})
		}
		return failureOf(status.FromProto(encoded))
	}
	if err == nil {
		proto.Merge(op.Reply, reply)
	}
	return err
}

// failureOf returns the node's error. Any other error leaves the outcome open.
func failureOf(st *status.Status) error {
	if e, ok := wire.FromStatus(st); ok {
		return e
	}
	return failure.New(failure.OutcomeUnknown, "%s", st.Message())
}
