package server

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
	"github.com/quern-io/quern/server/internal/stream"
	"github.com/quern-io/quern/server/internal/web"
)

// watcher is the client of a watch that has been admitted. Only the watch's goroutine uses it.
type watcher struct {
	transport admit.Transport
	write     func(any) error
	announced bool
}

// announce tells the client which node serves the watch, unless it has been told or the node is unknown.
func (w *watcher) announce(ctx context.Context, o handles.Origin) {
	if !w.announced && o.Node != "" {
		w.announced = true
		w.transport.Answered(ctx, o)
	}
}

// send sends a message. It queues nothing, and blocks for as long as the client does not read.
func (w *watcher) send(m proto.Message) error {
	if err := w.write(m); err != nil {
		return admit.SendError{Err: err}
	}
	return nil
}

// watchRequest is a pointer to the request of a watch.
type watchRequest[Q any] interface {
	stream.Message[Q]
	admit.Keyed
}

// watchFunc sends events until the client disconnects, the backend ends the watch or ctx ends.
type watchFunc[Q any] = func(ctx context.Context, c *core, in *Q, to *watcher) error

// watching returns the binding for a method that replies with a stream of events.
func watching[Q any, PQ watchRequest[Q]](m *handles.Method, serve watchFunc[Q]) binding {
	return binding{
		method: m,
		grpc: func(c *core, e *admit.Endpoint, into *grpc.ServiceDesc) {
			into.Streams = append(into.Streams, grpcWatch[Q, PQ](c, e, admitWatch[Q, PQ](c, m, serve)))
		},
		http: func(c *core, into *web.Routes) { web.Watch[Q, PQ](into, m, admitWatch[Q, PQ](c, m, serve)) },
	}
}

// admitWatch returns a function that admits a watch, and then serves it.
func admitWatch[Q any, PQ watchRequest[Q]](c *core, m *handles.Method, serve watchFunc[Q]) web.WatchFunc[Q] {
	mayBeForwarded := m.Kind != invoke.KindGrain && m != invoke.LockHolding.Method
	return func(ctx context.Context, e *admit.Endpoint, conn string, in *Q, send func(any) error) error {
		if refused := c.verifyTarget(ctx); refused != nil {
			return e.Refuse(ctx, refused)
		}
		work := func(ctx context.Context) error {
			return serve(ctx, c, in, &watcher{transport: e.Transport, write: send})
		}
		if mayBeForwarded && c.control.Forwarded(ctx) { // the other node has intercepted the watch
			return e.RunWatch(ctx, conn, PQ(in), work)
		}
		return e.RunWatch(ctx, conn, PQ(in), func(ctx context.Context) error {
			return c.control.AroundWatch(ctx, admit.WatchTarget(m, PQ(in)), work)
		})
	}
}

// grpcWatch returns the gRPC description of a watch method.
func grpcWatch[Q any, PQ watchRequest[Q]](c *core, e *admit.Endpoint, run web.WatchFunc[Q]) grpc.StreamDesc {
	return grpc.StreamDesc{
		StreamName: e.Method.Name, ServerStreams: true,
		Handler: func(_ any, call grpc.ServerStream) error {
			in, taken, err := receive[Q, PQ](call.Context(), c, e, call.RecvMsg)
			defer c.cfg.Memory.Release(taken)
			if err != nil {
				return err
			}
			return run(call.Context(), e, remoteAddr(call.Context()), in, countedSend(call))
		},
	}
}

// remoteAddr returns the address of a gRPC call's client.
func remoteAddr(ctx context.Context) string {
	if p, ok := peer.FromContext(ctx); ok {
		return p.Addr.String()
	}
	return ""
}

// serveEvents returns a function that sends the events of a key of a built-in kind.
func serveEvents[Q any, PQ watchRequest[Q]](m *invoke.WatchMethod) watchFunc[Q] {
	return func(ctx context.Context, c *core, in *Q, to *watcher) error {
		w := &handles.Watch{Method: m, Key: PQ(in).GetKey(), Idle: c.cfg.Heartbeat, Hops: watchHops(ctx)}
		if w.Hops > 0 && !c.control.FromNode(ctx) {
			return c.control.NotNode()
		}
		w.Each = func(e *invoke.Event) error {
			to.announce(ctx, w.Origin)
			return to.send(&sharedMessage{e.Message(), e})
		}
		err := c.cfg.Backend.Watch(ctx, w)
		to.announce(ctx, w.Origin)
		return err
	}
}

// sharedMessage is an event's message together with the event, whose method Encoded lets the codecs
// encode the message only once for all watchers of the key.
type sharedMessage struct {
	proto.Message
	*invoke.Event
}

// liveMethods are the methods of GrainService that stream a feed's entries or a read's replies.
// Both listeners serve them. Package handles does the work on top of the backend, so a stream
// continues when its grain moves to another node.
var liveMethods = []binding{
	watching(&handles.Method{Kind: "grain", Name: "Follow", Procedure: quernv1.GrainService_Follow_FullMethodName}, serveFollow),
	watching(watchRead, serveWatchRead),
}

var watchRead = &handles.Method{Kind: "grain", Name: "Watch", Procedure: quernv1.GrainService_Watch_FullMethodName}

func serveWatchRead(ctx context.Context, c *core, in *quernv1.GrainServiceWatchRequest, to *watcher) error {
	polls := admit.NewPolls(ctx, c.cfg.Backend)
	defer polls.Release()
	return invoke.WatchRead(ctx, polls, in, c.cfg.Heartbeat, web.Delivering(ctx, func(u *invoke.Update) error {
		to.announce(ctx, u.Origin)
		return to.send(&quernv1.GrainServiceWatchResponse{Reply: u.Reply, Heartbeat: u.Heartbeat})
	}))
}

func serveFollow(ctx context.Context, c *core, in *quernv1.GrainServiceFollowRequest, to *watcher) error {
	polls := admit.NewPolls(ctx, c.cfg.Backend)
	defer polls.Release()
	return invoke.FollowFeed(ctx, polls, in, c.cfg.Heartbeat, web.Delivering(ctx, func(u *invoke.Update) error {
		to.announce(ctx, u.Origin)
		return to.send(followResponse(u))
	}))
}

func followResponse(u *invoke.Update) *quernv1.GrainServiceFollowResponse {
	out := &quernv1.GrainServiceFollowResponse{Cursor: u.Cursor, Entries: make([]*quernv1.FeedEntry, len(u.Entries))}
	if !u.CursorTime.IsZero() {
		out.CursorTime = timestamppb.New(u.CursorTime)
	}
	for i, e := range u.Entries {
		out.Entries[i] = &quernv1.FeedEntry{Seq: e.Seq, Time: timestamppb.New(e.Time), Value: e.Value}
	}
	return out
}
