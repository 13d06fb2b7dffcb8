package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime/debug"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/listen"
	"github.com/quern-io/quern/server/internal/stream"
)

// newStreams returns the service for the streams of GrainService.
func (c *core) newStreams() *stream.Service {
	methods := make(map[string]*stream.Method)
	for _, service := range append([]service{{methods: grainMethods}}, services...) {
		for _, m := range service.methods {
			if m.stream != nil {
				methods[m.method.Procedure] = m.stream(m.method, c.cfg.Metrics)
			}
		}
	}
	methods[op.Hold.Procedure] = stream.NewMethod[quernv1.HoldRequest, quernv1.HoldResponse](op.Hold, c.cfg.Metrics)
	return stream.New(stream.Config{
		Backend: c.cfg.Backend, Peer: c.peers, Control: c.control, Methods: methods,
		MaxFrame: c.cfg.MaxMessageBytes, WriteTimeout: c.cfg.WriteTimeout,
	})
}

// AwaitInterceptors waits until the interceptors of the streams' operations have returned. It must be
// called after Stop has returned and the backend has completed all operations. It fails if an
// interceptor ignores the end of its context for 5 s.
func (s *Server) AwaitInterceptors() error { return s.streams.AwaitInterceptors() }

// ServeStream serves a stream over any transport until the stream ends, in addition to the streams
// of the gRPC listener. ServeStream may be called once [Server.Start] has been called.
func (s *Server) ServeStream(f wire.Stream) error {
	if !s.join(&s.handlers) {
		return wire.Status(admit.ErrStopping).Err()
	}
	defer s.handlers.Done()
	return s.streams.Serve(f)
}

// join adds one to a group for which Stop waits. It returns false if Stop has already been called.
func (s *Server) join(group *sync.WaitGroup) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.life.ended {
		group.Add(1)
	}
	return !s.life.ended
}

// takeConn serves the stream on a dedicated connection in a new goroutine.
func (s *Server) takeConn(ctx context.Context, c net.Conn) {
	if !s.join(&s.framed) {
		s.serveConn(ctx, c, admit.ErrStopping)
		return
	}
	refused := s.control.CheckConn(listen.InfoOf(ctx))
	go func() {
		defer s.framed.Done()
		s.serveConn(ctx, c, refused)
	}()
}

// serveConn sends the node's preface, and then serves the stream unless it is refused. A panic closes
// only that connection.
func (s *Server) serveConn(ctx context.Context, c net.Conn, refused *failure.Error) {
	s.framedConns.Add(1)
	defer s.framedConns.Add(-1)
	defer func() {
		if p := recover(); p != nil {
			s.cfg.Logger.ErrorContext(ctx, "panic in a stream", slog.Any("err", p), slog.String("stack", string(debug.Stack())))
			_ = c.Close()
		}
	}()
	f, err := wire.Accept(c, wire.ConnConfig{
		Context: ctx, MaxFrame: s.cfg.MaxMessageBytes, WriteTimeout: s.cfg.WriteTimeout, KeepAlive: s.cfg.KeepAlive,
		Buffered: listen.InfoOf(ctx).Inflow.Buffered,
	})
	if err != nil {
		return // the client has already disconnected
	}
	if refused != nil {
		f.End(refused)
		return
	}
	err = stream.ErrCutOff
	defer func() { f.End(endOf(err)) }() // deferred so that End also runs if a handler exits this goroutine
	err = s.streams.Serve(f)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		s.cfg.Logger.InfoContext(ctx, "disconnected a client that stopped reading", slog.String("peer", c.RemoteAddr().String()))
	}
}

// endOf returns the reason to send to a client whose stream has ended with err, or nil if no
// reason is to be sent.
func endOf(err error) *failure.Error {
	if e, ok := errors.AsType[*failure.Error](err); ok {
		return e
	}
	if st, ok := status.FromError(err); ok {
		e, _ := wire.FromStatus(st)
		return e
	}
	return nil
}

// grpcStream describes the Stream method of GrainService, whose frames gRPC does not decode.
func (s *Server) grpcStream(lis *listen.Listener) grpc.StreamDesc {
	return grpc.StreamDesc{
		StreamName: "Stream", ServerStreams: true, ClientStreams: true,
		Handler: func(_ any, call grpc.ServerStream) error {
			if refused := s.cfg.Memory.Take(listen.Call, listen.ConnBytes); refused != nil {
				return wire.Status(refused).Err()
			}
			defer s.cfg.Memory.Release(listen.ConnBytes)
			sendUncompressed(call.Context())
			inflow := listen.InfoOf(call.Context()).Inflow
			return s.streams.Serve(&grpcFrames{ServerStream: call, lis: lis, inflow: inflow, log: s.cfg.Logger})
		},
	}
}

// grpcFrames adapts a gRPC stream to wire.Stream.
type grpcFrames struct {
	grpc.ServerStream

	lis    *listen.Listener
	inflow *listen.Inflow
	log    *slog.Logger
}

// Send implements wire.Stream.
func (f *grpcFrames) Send(b []byte) error {
	if err := f.SendMsg(countMessage(f.Context(), wire.NewGRPCFrame(b), len(b))); err != nil {
		return fmt.Errorf("server: send a frame: %w", err)
	}
	return nil
}

// Recv implements wire.Stream.
func (f *grpcFrames) Recv() ([]byte, error) {
	var raw wire.GRPCFrame
	done := f.Context().Done()
	if refused := f.inflow.Await(listen.Call, done, nil); refused != nil {
		// A status would not tell the client which operations have run.
		if p, ok := peer.FromContext(f.Context()); ok {
			f.lis.Disconnect(p.Addr)
		}
		return nil, io.ErrUnexpectedEOF
	}
	err := f.RecvMsg(&raw)
	_ = f.inflow.Received(len(raw.Bytes), nil) // only requests are refused
	if err != nil {
		return nil, err
	}
	f.inflow.Expect(done)
	return raw.Bytes, nil
}

// Close implements wire.Stream. Close is called when the client has stopped reading. It closes the
// whole connection, because a closed connection is the only signal that can still reach the
// client.
func (f *grpcFrames) Close() {
	if p, ok := peer.FromContext(f.Context()); ok && f.lis.Disconnect(p.Addr) {
		f.log.Info("disconnected a client that stopped reading", slog.String("peer", p.Addr.String()))
	}
}
