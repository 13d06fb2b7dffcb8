package server

import (
	"fmt"
	"log/slog"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
)

// grainStream describes the Stream method of GrainService, whose frames gRPC does not decode.
func grainStream(s *grainService, cut func(net.Addr)) grpc.StreamDesc {
	return grpc.StreamDesc{
		StreamName: "Stream", ServerStreams: true, ClientStreams: true,
		Handler: func(_ any, stream grpc.ServerStream) error {
			return s.serve(&grpcFrames{ServerStream: stream, cut: cut})
		},
	}
}

func (s *Server) newGrains(f transport) *grainService {
	shared := *s.core
	if s.intercepting != nil {
		shared.backend = s.intercepting
	}
	lists, _ := shared.backend.(op.ListSubmitter)
	commands, _ := shared.backend.(op.CommandSubmitter)
	return &grainService{
		core: &shared, transport: f, lists: lists, commands: commands, methods: streamMethodsOf(s.callers("stream", f)),
		maxFrame: s.cfg.MaxMessageBytes, slowReader: s.cfg.WriteTimeout, stopping: s.stopping, readers: &s.handlers,
		bursts: spacing{pause: burstPause, most: burstPauseMax},
	}
}

// ServeStream serves a stream over any transport until the stream ends, in addition to the streams
// of the gRPC listener. ServeStream may be called once [Server.Start] has been called.
func (s *Server) ServeStream(f wire.Stream) error {
	s.mu.Lock()
	ended := s.life.ended
	if !ended {
		s.handlers.Add(1) // under mu, so that this Add precedes the Wait in Stop
	}
	s.mu.Unlock()
	if ended {
		return s.grains.transport.fail(f.Context(), errStopping)
	}
	defer s.handlers.Done()
	return s.grains.serve(f)
}

// cutConn closes the connection from the given remote address.
func (s *Server) cutConn(addr net.Addr) {
	s.mu.Lock()
	lis := s.life.grpcLis
	s.mu.Unlock()
	lis.conns.Range(func(c, _ any) bool {
		of, ok := c.(net.Conn)
		if !ok || of.RemoteAddr().String() != addr.String() {
			return true
		}
		s.cfg.Logger.Info("disconnected a client that stopped reading", slog.String("peer", addr.String()))
		_ = of.Close()
		return false
	})
}

// grpcFrames adapts a gRPC stream to wire.Stream.
type grpcFrames struct {
	grpc.ServerStream

	cut func(net.Addr)
}

// Send implements wire.Stream.
func (f *grpcFrames) Send(b []byte) error {
	if err := f.SendMsg(wire.NewGRPCFrame(b)); err != nil {
		return fmt.Errorf("server: send a frame: %w", err)
	}
	return nil
}

// Recv implements wire.Stream.
func (f *grpcFrames) Recv() ([]byte, error) {
	var raw wire.GRPCFrame
	if err := f.RecvMsg(&raw); err != nil {
		return nil, err
	}
	return raw.Bytes, nil
}

// Close implements wire.Stream. Close is called when the client has stopped reading. It closes the
// whole connection, because a closed connection is the only signal that can still reach the
// client.
func (f *grpcFrames) Close() {
	if p, ok := peer.FromContext(f.Context()); ok {
		f.cut(p.Addr)
	}
}
