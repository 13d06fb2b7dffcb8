package server

import (
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
)

// grpcWatch returns the gRPC description of a watch method.
func grpcWatch(c *watchCaller) grpc.StreamDesc {
	return grpc.StreamDesc{
		StreamName: c.method.Name, ServerStreams: true,
		Handler: func(_ any, stream grpc.ServerStream) error {
			message := c.request()
			in := &received{into: message}
			if err := stream.RecvMsg(in); err != nil {
				return err
			}
			if in.refused != nil {
				return in.refused
			}
			conn := ""
			if p, ok := peer.FromContext(stream.Context()); ok {
				conn = p.Addr.String()
			}
			return c.watch(stream.Context(), conn, message, grpcSink{stream})
		},
	}
}

// grpcSink sends a watch's events over gRPC.
type grpcSink struct{ stream grpc.ServerStream }

// Send implements sink.
func (s grpcSink) Send(m proto.Message) error {
	if err := s.stream.SendMsg(m); err != nil {
		return fmt.Errorf("server: send an event: %w", err)
	}
	return nil
}

// marshalProto encodes a message for the wire.
func marshalProto(m proto.Message) ([]byte, error) {
	return proto.Marshal(m)
}
