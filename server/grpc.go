package server

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	_ "google.golang.org/grpc/encoding/gzip" // clients may compress their requests
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/reflection"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/listen"
	"github.com/quern-io/quern/server/internal/stream"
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

// newGRPC builds the gRPC server for a listener, with all services.
//
// gRPC adapts the flow control windows, which costs up to one ping for each call. No fixed size would do: a small one
// slows the stream of a distant client, and a large one lets uploads arrive before listen.Inflow can refuse them.
func (s *Server) newGRPC(lis *listen.Listener) *grpc.Server {
	cfg := &s.cfg
	transport := newGRPCTransport()
	write := s.control.Endpoint(invoke.GrainWrite, stubTransport{transport}, "grpc")
	watch := s.control.Endpoint(watchRead, stubTransport{transport}, "grpc")
	options := []grpc.ServerOption{
		grpc.Creds(lis.Sniff(listen.Handlers{Stream: s.takeConn, Store: cfg.Store, FromNode: s.control.FromNode})),
		grpc.InTapHandle(s.screenCall),
		grpc.MaxRecvMsgSize(cfg.maxGRPCMessage()),
		grpc.ForceServerCodecV2(grpcCodec{wire.NewGRPCCodec(), cfg.MaxMessageBytes}),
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
		grpc.UnknownServiceHandler(func(_ any, call grpc.ServerStream) error { return s.serveOwnKind(write, watch, call) }),
	}
	if cfg.Access != nil {
		options = append(options, grpc.StreamInterceptor(s.onlyKnown))
	}
	g := grpc.NewServer(options...)
	// Unlike the generated handlers, these attach a failure reason to requests that cannot be decoded.
	register := func(desc grpc.ServiceDesc, methods []binding, streams ...grpc.StreamDesc) {
		desc.HandlerType = nil
		desc.Methods = nil
		desc.Streams = streams
		for _, m := range methods {
			m.grpc(s.core, s.control.Endpoint(m.method, transport, "grpc"), &desc)
		}
		g.RegisterService(&desc, nil)
	}
	for _, service := range services {
		register(*service.desc, service.methods)
	}
	register(quernv1.GrainService_ServiceDesc, slices.Concat(grainMethods, liveMethods), s.grpcStream(lis))
	if s.peers != nil {
		register(quernv1.PeerService_ServiceDesc, peerMethods)
	}
	s.health.register(g, cfg.Kinds)
	reflection.Register(reflected{g, cfg.Kinds})
	return g
}

func grpcMethod[Q, R any, PQ stream.Message[Q]](c *core, e *admit.Endpoint, call unaryFunc[Q, R]) grpc.MethodDesc {
	small, onlyReads := hasSmallReplies(e.Method), admit.OnlyReads(e.Method)
	return grpc.MethodDesc{
		MethodName: e.Method.Name,
		Handler: func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
			in, taken, err := receive[Q, PQ](ctx, c, e, decode)
			defer c.cfg.Memory.Release(taken)
			if err != nil {
				return nil, err
			}
			if wire.LacksIdempotencyKey(PQ(in)) {
				if wrong := wire.AdoptIdempotencyKey(PQ(in), keyMetadata(ctx), wire.HeaderIdempotencyKey, nil); wrong != nil {
					return nil, e.Transport.Fail(ctx, wrong)
				}
			}
			if small {
				return call(ctx, c, e, in)
			}
			sendUncompressed(ctx)
			out, err := call(ctx, c, e, in)
			if err != nil {
				return nil, err
			}
			command, isCommand := any(in).(*quernv1.GrainCommand)
			return countReply(ctx, e, out, onlyReads || (isCommand && c.control.ReadsOnly(command)))
		},
	}
}

// keyMetadata returns the metadata of a call under the usual spellings of an idempotency key. gRPC lists
// all names only by copying the metadata, which would add 7% to the cost of a call.
func keyMetadata(ctx context.Context) map[string][]string {
	for _, name := range []string{wire.HeaderIdempotencyKey, "x-idempotency-key", "idempotency_key"} {
		if values := metadata.ValueFromIncomingContext(ctx, name); values != nil {
			return map[string][]string{name: values}
		}
	}
	return nil
}

// admitGRPC takes the memory for a gRPC call, and then calls recv, which returns the size of the request.
// The caller must release the bytes in the first result when the call ends, even after an error.
func (c *core) admitGRPC(ctx context.Context, e *admit.Endpoint, recv func() (size int, _ error)) (taken int64, _ error) {
	memory := c.cfg.Memory
	if memory == nil {
		_, err := recv()
		return 0, err
	}
	use := c.control.UseOf(ctx, e.Method.Procedure)
	if refused := memory.Take(use, listen.RequestBytes); refused != nil {
		return 0, e.Refuse(ctx, refused)
	}
	if use == listen.Always {
		listen.OutflowOf(ctx).Spare()
	}
	inflow := listen.InfoOf(ctx).Inflow
	request := &listen.Request{End: func(why *failure.Error) bool { return endWaitingCall(ctx, why) }}
	if refused := inflow.Await(use, ctx.Done(), request); refused != nil {
		return listen.RequestBytes, e.Refuse(ctx, refused)
	}
	size, err := recv()
	if refused := inflow.Received(size, request); refused != nil {
		return listen.RequestBytes, e.Refuse(ctx, refused)
	}
	if err != nil {
		return listen.RequestBytes, err
	}
	if refused := memory.Take(use.ForBody(int64(size)), int64(size)); refused != nil {
		return listen.RequestBytes, e.Refuse(ctx, refused)
	}
	return listen.RequestBytes + int64(size), nil
}

// endWaitingCall fails a call whose handler waits for its message, and reports whether it could. gRPC's own API
// can only cancel such a call, without a reason, so this relies on a method of its transport.
func endWaitingCall(ctx context.Context, why *failure.Error) bool {
	call, ok := grpc.ServerTransportStreamFromContext(ctx).(interface{ WriteStatus(s *status.Status) error })
	return ok && call.WriteStatus(wire.Status(why)) == nil
}

// errNoMethod returns the error for a method that no service implements.
func errNoMethod(method string) *failure.Error {
	return failure.New(failure.UnknownMethod, "this node has no method %s", method)
}

// grpcTransport implements admit.Transport for gRPC.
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
		stopping:   wire.Status(admit.ErrStopping).Err(),
		overloaded: wire.Status(admit.ErrOverloaded).Err(),
	}
}

func (f *grpcTransport) Answered(ctx context.Context, o handles.Origin) {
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

func (f *grpcTransport) Fail(ctx context.Context, e *failure.Error) error {
	if name, ok := wire.RefusalTrailer(e); ok {
		_ = grpc.SetTrailer(ctx, metadata.MD{wire.HeaderCode: {name}}) // fails only if the call has ended
	}
	switch e {
	case admit.ErrStopping:
		return f.stopping
	case admit.ErrOverloaded:
		return f.overloaded
	default:
		return wire.Status(e).Err()
	}
}

// stubTransport serves the stubs of a program's own services. Most of them show only the message of a status, so
// a refusal without a message gets its name as one.
type stubTransport struct{ *grpcTransport }

func (f stubTransport) Fail(ctx context.Context, e *failure.Error) error {
	if e.Message == "" {
		e = new(*e)
		e.Message = string(e.Refusal())
	}
	return f.grpcTransport.Fail(ctx, e)
}

// screenCall rejects a call without the TLS or the certificate that the node requires, and a call from a client of another cluster.
// It runs on the goroutine that reads the connection.
func (s *Server) screenCall(ctx context.Context, call *tap.Info) (context.Context, error) {
	conn := listen.InfoOf(ctx)
	refused := s.control.CheckConn(conn)
	if refused != nil && strings.HasPrefix(call.FullMethodName, "/grpc.health.v1.Health/") {
		refused = s.control.CheckTLS(conn)
	}
	if refused != nil {
		return ctx, wire.Status(refused).Err()
	}
	for _, meant := range call.Header[wire.HeaderCluster] {
		if s.peers == nil || !wire.SameLineage([]byte(meant), s.peers.ClusterID()) {
			return ctx, wire.Status(errOtherCluster).Err()
		}
	}
	if !strings.HasPrefix(call.FullMethodName, "/grpc.") { // health and reflection never call Await
		conn.Inflow.Expect(ctx.Done())
	}
	return ctx, nil
}

var errOtherCluster = failure.New(failure.Unreachable, "the node at this address belongs to another cluster than the one to which the client has connected")

// onlyKnown restricts server reflection to authenticated callers, because reflection lists the
// user-defined kinds.
func (c *core) onlyKnown(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if strings.HasPrefix(info.FullMethod, "/grpc.reflection.") {
		if refused := c.control.Check(stream.Context(), access.Known); refused != nil {
			return wire.Status(refused).Err()
		}
	}
	return next(srv, stream)
}
