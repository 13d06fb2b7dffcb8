package server

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/access"
	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/codec"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Every entry point consults package access before doing any work. The entry point passes the
// decoded request, so that exactly the same request is authorized and executed. Requests forwarded
// by another node have already been authorized by that node.

// authorizationKey is the context key for the Authorization header of an HTTP request.
type authorizationKey struct{}

// credentialOf returns the credential presented by the caller of a call, watch or stream.
func credentialOf(ctx context.Context) *access.Credential {
	header, ok := ctx.Value(authorizationKey{}).([]string)
	if !ok {
		header = metadata.ValueFromIncomingContext(ctx, wire.HeaderAuthorization)
	}
	return access.ShowHeader(header, connInfoOf(ctx).names)
}

// withAuthorization stores the request's Authorization header in the request's context, where
// credentialOf finds it.
func withAuthorization(r *http.Request) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), authorizationKey{}, r.Header.Values("Authorization")))
}

// forwarded reports whether a call comes from a node of this cluster, in which case that node has
// already authorized the original caller.
func (c *core) forwarded(ctx context.Context) bool {
	if c.peers == nil {
		return false
	}
	to, hops := metadata.ValueFromIncomingContext(ctx, wire.HeaderTo), metadata.ValueFromIncomingContext(ctx, wire.HeaderHops)
	return len(to)+len(hops) > 0 && c.fromNode(ctx)
}

// check authorizes a short-lived call whose rights do not depend on its request.
func (c *core) check(ctx context.Context, n *access.Need) *failure.Error {
	_, refused := c.checkUser(ctx, n, nil)
	return refused
}

// checkUser authorizes a short-lived call, and returns a context that holds the caller's user.
func (c *core) checkUser(ctx context.Context, n *access.Need, request proto.Message) (context.Context, *failure.Error) {
	if c.access == nil || c.forwarded(ctx) {
		return ctx, nil
	}
	var who access.Caller
	who.Show(credentialOf(ctx))
	refused := c.access.Check(&who, n, request)
	if refused != nil {
		c.slowDown(ctx)
	}
	return c.withUserOf(ctx, &who), refused
}

// withUserOf returns a context that holds the user of a caller.
func (c *core) withUserOf(ctx context.Context, who *access.Caller) context.Context {
	return callinfo.With(ctx, c.access.User(who))
}

// follow authorizes a long-lived call. The returned context holds the caller's user. If the caller
// later loses the permission, that context is canceled with the denial as the cause. The returned
// function must be called when the call ends.
func (c *core) follow(ctx context.Context, n *access.Need, request proto.Message) (_ context.Context, done func(), refused *failure.Error) {
	if c.access == nil || c.forwarded(ctx) {
		return ctx, func() {}, nil
	}
	who := new(access.Caller)
	who.Show(credentialOf(ctx))
	ctx, cancel := context.WithCancelCause(c.withUserOf(ctx, who))
	lasting, refused := c.access.Follow(who, n, request, func(e *failure.Error) { cancel(e) })
	if refused != nil {
		c.slowDown(ctx)
	}
	return ctx, func() {
		lasting.Stop()
		cancel(nil)
	}, refused
}

// whyEnded replaces a plain cancellation error with the failure that caused the cancellation, if
// the context has such a cause.
func whyEnded(ctx context.Context, err error) error {
	if !errors.Is(err, failure.Canceled) && !errors.Is(err, context.Canceled) {
		return err
	}
	if e, ok := errors.AsType[*failure.Error](context.Cause(ctx)); ok {
		return e
	}
	return err
}

// onlyKnown restricts server reflection to authenticated callers, because reflection lists the
// user-defined kinds.
func (c *core) onlyKnown(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if strings.HasPrefix(info.FullMethod, "/grpc.reflection.") {
		if refused := c.check(stream.Context(), access.Known); refused != nil {
			return wire.Status(refused).Err()
		}
	}
	return next(srv, stream)
}

// reading returns the *caller with which to run a command of a user-defined kind. A client may
// send any command as a write. If this node knows that the method is read-only, the node runs the
// command as a read, for which read permission is enough.
func (c *caller) reading(in *quernv1.GrainCommand) *caller {
	if c.access == nil || c.reads == nil || c.method != handles.GrainWrite || !c.reads(in.GetKind(), in.GetMethod()) {
		return c
	}
	as := *c
	as.method, as.need = handles.GrainRead, access.NeedOf(handles.GrainRead.Procedure)
	return &as
}

// authorize authorizes a call. A poll or a call that waits for a lock is canceled if its caller
// loses the permission.
func (c *caller) authorize(ctx context.Context, request proto.Message) (_ context.Context, done func(), refused *failure.Error) {
	if isRevocable(c.method) {
		return c.follow(ctx, c.need, request)
	}
	ctx, refused = c.checkUser(ctx, c.need, request)
	return ctx, func() {}, refused
}

// streamAccess holds a stream's authorization state. Only the stream's reader goroutine uses it.
type streamAccess struct {
	who      *access.Caller // nil if there is no access file
	fromPeer bool           // the client is a node, which has authorized its own clients
	denied   int            // number of denied requests in the current frame
	// opening lists the shards for which the current frame requests sessions. The sessions are
	// opened after the frame has been read, because the client's token may come later in the
	// frame.
	opening []uint32
	// The fields spec and request cache the decoder that mayRun used last.
	spec    *streamMethod
	request *codec.Request
}

// beginAccess identifies the caller that opened the stream.
func (s *stream) beginAccess() {
	if s.grains.access != nil {
		s.who = new(access.Caller)
		s.who.Show(credentialOf(s.frames.Context()))
	} else {
		s.certified = connInfoOf(s.frames.Context()).user
	}
}

// Token implements wire.RequestVisitor. The token replaces any token that the client presented
// earlier.
func (s *stream) Token(token []byte) error {
	if s.who != nil {
		s.who.Show(access.ShowToken(string(token), connInfoOf(s.frames.Context()).names))
	}
	return nil
}

// noteForwarder records whether the client is a node of this cluster.
func (s *stream) noteForwarder() {
	s.fromPeer = s.who != nil && s.peer.node != "" && s.grains.peers != nil && s.grains.fromNode(s.frames.Context())
}

// check authorizes an operation or another part of a frame.
func (s *stream) check(n *access.Need, request proto.Message) *failure.Error {
	if s.who == nil || s.fromPeer {
		return nil
	}
	refused := s.grains.access.Check(s.who, n, request)
	if refused != nil {
		s.denied++
	}
	return refused
}

// openLate opens the sessions that a frame requested. openLate is called after the whole frame has
// been read.
func (s *stream) openLate() {
	for _, shard := range s.opening {
		if refused := s.check(access.Known, nil); refused != nil {
			s.refused++
			s.sessionDone(shard, "", false, refused)
		} else {
			s.openSession(shard)
		}
	}
	s.opening = s.opening[:0]
}

// checkCommand authorizes a command of a batch. A command that is denied gets its error. If only the
// decoder of single operations accepts the command, the command is left to run as such an operation.
func (s *stream) checkCommand(spec *streamMethod, cmd *op.Command) {
	if s.fromPeer || s.mayRun(spec, cmd.Request) {
		return
	}
	request := spec.newRequest()
	if err := proto.Unmarshal(cmd.Request, request); err != nil {
		cmd.Err = errUndecodable(err)
		return
	}
	cmd.Err = s.check(spec.need, request)
	cmd.Left = cmd.Err == nil
}

// mayRun reports whether the client may run an encoded request, as a batch would decode it.
func (s *stream) mayRun(spec *streamMethod, encoded []byte) bool {
	if refused, checked := s.grains.access.CheckEncoded(s.who, spec.need, encoded); refused != nil || checked {
		return refused == nil
	}
	if spec != s.spec {
		s.spec, s.request = spec, codec.NewRequest(spec.newRequest())
	}
	return s.request.Read(encoded) == nil && s.grains.access.Check(s.who, spec.need, s.request.Message) == nil
}

// isRevocable reports whether the waiting calls of a method end if their caller loses the permission.
func isRevocable(m *handles.Method) bool { return m == handles.LockAcquire || m == handles.GrainPoll }

// revocable is a poll or an operation that is waiting for a lock. It is canceled if the client loses
// the permission.
type revocable struct {
	lasting *access.Lasting

	mu     sync.Mutex // guards the fields below
	cancel func(final bool)
	why    *failure.Error
}

// follow is like check for a waiting operation. It cancels a revocable operation if the
// permission is revoked later.
func (s *stream) follow(o *streamOp) (refused *failure.Error) {
	if s.who == nil || s.fromPeer || !isRevocable(o.spec.method) {
		return nil
	}
	r := new(revocable)
	if r.lasting, refused = s.grains.access.Follow(s.who, o.spec.need, o.sub.Op.Request, r.revoke); refused == nil {
		o.revocable = r
	}
	return refused
}

// revoke cancels the operation with the given error.
func (r *revocable) revoke(why *failure.Error) { r.update(func() { r.why = why }) }

// submitted records the function that cancels the operation. r may be nil.
func (r *revocable) submitted(cancel func(final bool)) {
	if r != nil {
		r.update(func() { r.cancel = cancel })
	}
}

func (r *revocable) update(change func()) {
	r.mu.Lock()
	change()
	cancel := r.cancel
	if r.why == nil {
		cancel = nil
	}
	r.mu.Unlock()
	if cancel != nil {
		cancel(true)
	}
}

// ended is called when the operation completes, and returns the error to send to the client. r may
// be nil.
func (r *revocable) ended(err error) error {
	if r == nil {
		return err
	}
	r.lasting.Stop()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.why != nil && errors.Is(err, failure.Canceled) {
		return r.why
	}
	return err
}

// refuseMetrics rejects a request for the metrics if the caller lacks the permission, and reports
// whether the request was rejected.
func (s *Server) refuseMetrics(w http.ResponseWriter, r *http.Request) bool {
	refused := s.core.check(r.Context(), access.Metrics)
	if refused == nil {
		return false
	}
	setChallenge(w.Header(), refused)
	writeText(w, refused.Reason.HTTP(), refused.Error())
	return true
}

// setChallenge adds the WWW-Authenticate header that HTTP requires in a 401 response.
func setChallenge(h http.Header, e *failure.Error) {
	if e.Reason == failure.Unauthenticated && !slices.Contains(h["Www-Authenticate"], "Bearer") {
		h["Www-Authenticate"] = []string{"Bearer"}
	}
}
