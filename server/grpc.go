package server

import (
	"context"
	"math"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	_ "google.golang.org/grpc/encoding/gzip" // clients may compress their calls
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/reflection"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// maxHeaderBytes limits the size of a request's headers on both listeners.
	maxHeaderBytes = 16 << 10
	// streamWorkers is the number of long-lived goroutines that serve calls. The workers' stacks
	// have already grown, which saves about a tenth of the cost of a small call. Further calls
	// each get a new goroutine. Too many workers are worse than too few, because the stacks of
	// idle workers shrink again.
	streamWorkers = 64
	// readMargin lets gRPC read a message of up to this many times the size limit, so that the
	// server can reject an oversized message with a reason. If a message is even larger, gRPC
	// stops reading and returns resource_exhausted itself.
	readMargin = 4
	// minClientPing is the minimum interval between a client's pings. Other nodes and the Go
	// client ping every few seconds to detect a dead node.
	minClientPing = time.Second
)

// newGRPC builds the gRPC server with all services.
func (s *Server) newGRPC() *grpc.Server {
	cfg := &s.cfg
	on := s.callers("grpc", newGRPCTransport())
	options := []grpc.ServerOption{
		grpc.Creds(s.newSniffer()),
		s.plainCalls(),
		grpc.MaxRecvMsgSize(min(cfg.MaxMessageBytes, math.MaxInt32/readMargin) * readMargin),
		grpc.ForceServerCodecV2(newGRPCCodec(cfg.MaxMessageBytes)),
		grpc.MaxConcurrentStreams(uint32(cfg.MaxStreams)),
		grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.ConnectionTimeout(cfg.HandshakeTimeout),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			// Allow half the interval, so that a slightly early ping does not close the
			// connection.
			MinTime: minClientPing / 2, PermitWithoutStream: true,
		}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: cfg.KeepAlive, Timeout: cfg.KeepAlive}),
		grpc.WaitForHandlers(true),
		grpc.NumStreamWorkers(streamWorkers),
		grpc.UnknownServiceHandler(newOwnKinds(on).stream),
	}
	if s.core.access != nil {
		options = append(options, grpc.StreamInterceptor(s.core.onlyKnown))
	}
	g := grpc.NewServer(options...)
	for _, service := range services {
		register(g, *service.desc, on, service.methods, nil)
	}
	register(g, quernv1.GrainService_ServiceDesc, on, slices.Concat(grainMethods, liveMethods), []grpc.StreamDesc{grainStream(s.grains, s.cutConn)})
	if s.core.peers != nil {
		register(g, quernv1.PeerService_ServiceDesc, on, peerMethods, nil)
	}
	s.health.register(g, cfg.Kinds)
	reflection.Register(reflected{g, cfg.Kinds})
	return g
}

// register replaces the generated registration function. The handlers that it registers also
// attach a failure reason to requests that cannot be decoded.
func register(g *grpc.Server, desc grpc.ServiceDesc, on newCaller, methods []endpoint, streams []grpc.StreamDesc) {
	desc.HandlerType, desc.Methods, desc.Streams = nil, nil, streams
	for _, m := range methods {
		m.grpc(on, &desc)
	}
	g.RegisterService(&desc, nil)
}

func grpcMethod[Q, R any, PQ message[Q]](c *caller, call func(context.Context, *caller, *Q) (*R, error)) grpc.MethodDesc {
	return grpc.MethodDesc{
		MethodName: c.method.Name,
		Handler: func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
			in := new(struct {
				received
				message Q
			})
			in.into = PQ(&in.message)
			if err := decode(&in.received); err != nil {
				return nil, err // a transport error, which has already been sent to the client
			}
			if in.refused != nil {
				return nil, in.refused
			}
			return call(ctx, c, &in.message)
		},
	}
}

// unknownMethod returns the error for a method that no service implements.
func unknownMethod(method string) error {
	return wire.Status(failure.New(failure.UnknownMethod, "this node has no method %s", method)).Err()
}

// grpcTransport implements transport for gRPC.
type grpcTransport struct {
	stopping, overloaded error
	// origins caches the last response headers of each shard, indexed by shard modulo the array's
	// length. Building the headers costs more than the rest of a call's work in this package.
	origins [256]atomic.Pointer[originHeaders]
}

type originHeaders struct {
	origin handles.Origin
	md     metadata.MD // shared between calls, and never modified
}

func newGRPCTransport() *grpcTransport {
	return &grpcTransport{
		stopping:   wire.Status(errStopping).Err(),
		overloaded: wire.Status(errOverloaded).Err(),
	}
}

func (f *grpcTransport) answered(ctx context.Context, o handles.Origin) {
	slot := &f.origins[o.Shard%uint32(len(f.origins))]
	h := slot.Load()
	if h == nil || h.origin != o {
		h = &originHeaders{origin: o, md: metadata.MD{
			wire.HeaderNode:  {o.Node},
			wire.HeaderShard: {strconv.FormatUint(uint64(o.Shard), 10)},
			wire.HeaderEpoch: {strconv.FormatUint(o.Epoch, 10)},
		}}
		slot.Store(h)
	}
	// SendHeader uses the map directly, whereas SetHeader would copy the map. SendHeader fails
	// only if the call has already ended.
	_ = grpc.SendHeader(ctx, h.md)
}

func (f *grpcTransport) fail(_ context.Context, e *failure.Error) error {
	switch e {
	case errStopping:
		return f.stopping
	case errOverloaded:
		return f.overloaded
	default:
		return wire.Status(e).Err()
	}
}
