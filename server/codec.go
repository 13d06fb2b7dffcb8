package server

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/stream"
)

// received wraps a request that is being decoded. If a codec returns an error, grpc-go responds
// before the handler can attach a reason. So when the codec decodes into this wrapper, the codec
// stores any error in the wrapper instead of returning the error.
type received struct {
	size    int
	into    proto.Message
	refused error // a gRPC status that carries a failure reason
}

// receive decodes a request with the function that gRPC provides. The caller must release the memory
// in the second result; see core.admitGRPC.
func receive[Q any, PQ stream.Message[Q]](ctx context.Context, c *core, e *admit.Endpoint, decode func(any) error) (*Q, int64, error) {
	in := new(struct { // one allocation for both values
		received
		message Q
	})
	in.into = PQ(&in.message)
	taken, err := c.admitGRPC(ctx, e, func() (int, error) {
		err := decode(&in.received) // gRPC has already sent a transport error to the client
		return in.size, err
	})
	if err != nil {
		return nil, taken, err
	}
	return &in.message, taken, in.refused
}

// rawMessage is an encoded message of a user-defined type.
type rawMessage struct{ bytes []byte }

// grpcCodec is the server's protobuf codec for gRPC. It attaches failure reasons to decoding
// errors.
type grpcCodec struct {
	wire.GRPCCodec

	limit int
}

// Marshal implements encoding.CodecV2.
func (c grpcCodec) Marshal(v any) (mem.BufferSlice, error) {
	switch m := v.(type) {
	case *rawMessage:
		return mem.BufferSlice{mem.SliceBuffer(m.bytes)}, nil
	case *countedMessage:
		return m.marshal(c)
	case *sharedMessage:
		b, err := m.Event.Encoded("proto", proto.Marshal)
		return mem.BufferSlice{mem.SliceBuffer(b)}, err
	default:
		return c.GRPCCodec.Marshal(v)
	}
}

// Unmarshal implements encoding.CodecV2.
func (c grpcCodec) Unmarshal(data mem.BufferSlice, v any) error {
	if m, ok := v.(*rawMessage); ok {
		m.bytes = data.Materialize()
		if len(m.bytes) > c.limit {
			return wire.Status(admit.TooLarge(c.limit)).Err()
		}
		return nil
	}
	r, ok := v.(*received)
	if !ok {
		return c.GRPCCodec.Unmarshal(data, v)
	}
	r.size = data.Len()
	_, isReport := r.into.(*quernv1.PeerServiceReportAttemptRequest) // a task's reply alone may reach the limit; see readMargin
	if r.size > c.limit && !isReport {
		r.refused = wire.Status(admit.TooLarge(c.limit)).Err()
		return nil
	}
	if err := c.GRPCCodec.Unmarshal(data, r.into); err != nil {
		e := failure.New(failure.InvalidField, "cannot decode message: %v", err)
		r.refused = wire.StatusWithCode(e, codes.Internal).Err()
	}
	return nil
}
