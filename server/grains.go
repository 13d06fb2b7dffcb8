package server

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/security/conceal"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/callinfo"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
)

// submit runs a grain command, and adds it to the audit trail if it repairs the grain.
func submit(ctx context.Context, c *core, e *admit.Endpoint, in *quernv1.GrainCommand) (*quernv1.GrainReply, error) {
	if audit := c.control.Repairs.AuditOf(in); audit != nil {
		return audited(audit, submitCommand)(ctx, c, e, in)
	}
	return submitCommand(ctx, c, e, in)
}

// submitCommand runs a grain command through Backend.Submit instead of Invoke, so that the call can
// return when ctx ends even if the handler never finishes.
func submitCommand(ctx context.Context, c *core, e *admit.Endpoint, in *quernv1.GrainCommand) (*quernv1.GrainReply, error) {
	s := &submitted{core: c, endpoint: e.For(in)}
	e = &s.endpoint
	if !e.Method.Write {
		in.IdempotencyKey = "" // a read stores no result
	}
	s.op = handles.Operation{Method: e.Method, Key: in.GetKey(), IdempotencyKey: in.GetIdempotencyKey(), Request: in, Reply: &s.reply}
	return &s.reply, e.Run(ctx, in, &s.origin, s)
}

// submitted implements admit.OperationWork with Backend.Submit. The reply must not be read after an error.
type submitted struct {
	core     *core
	endpoint admit.Endpoint
	op       handles.Operation
	reply    quernv1.GrainReply
	origin   handles.Origin // set when the operation completes
	ended    chan struct{}
	gone     atomic.Bool
	epoch    uint64
	err      error
}

// Completed implements op.Completer.
func (s *submitted) Completed(epoch uint64, err error) {
	s.epoch, s.err = epoch, err
	close(s.ended)
}

// Gone implements op.Leaver.
func (s *submitted) Gone() bool { return s.gone.Load() }

func (s *submitted) Operation() *handles.Operation { return &s.op }

// repeaterKey is the context key for the argument of RepeatingWaits.
type repeaterKey struct{}

// Repeater makes a call. It may repeat a call that its grain's owner has ended without applying it.
type Repeater func(ctx context.Context, call func(context.Context) error) error

// RepeatingWaits lets an [Interceptor] pass a call that may wait through a Repeater.
func RepeatingWaits(ctx context.Context, repeat Repeater) context.Context {
	return context.WithValue(ctx, repeaterKey{}, repeat)
}

func (s *submitted) Run(ctx context.Context) error {
	if s.op.Method.Waits {
		if repeat, ok := ctx.Value(repeaterKey{}).(Repeater); ok {
			return repeat(ctx, s.runOnce)
		}
	}
	return s.runOnce(ctx)
}

func (s *submitted) runOnce(ctx context.Context) error {
	s.ended = make(chan struct{})
	s.op.Info = callinfo.From(ctx)
	deadline, _ := ctx.Deadline()
	var cancel func(final bool)
	if s.op.Method.Waits {
		cancel = s.core.cfg.Backend.SubmitWait(&s.op, deadline, s)
	} else {
		s.core.submitter.Submit(ctx, &s.op, deadline, s)
	}
	select {
	case <-s.ended:
		return s.result(ctx)
	case <-ctx.Done():
	}
	if cancel != nil {
		cancel(true)
	}
	if admit.IsLoginDue(ctx) {
		return s.awaitWithdrawal(ctx)
	}
	s.gone.Store(true)
	return ctx.Err()
}

// result returns the error of an operation that has completed.
func (s *submitted) result(ctx context.Context) error {
	s.origin = s.op.Origin
	s.origin.Epoch = s.epoch
	if s.err == nil {
		s.reply.Reply = conceal.For(ctx, s.reply.GetReply())
	}
	return s.err
}

// withdrawalTimeout limits the wait for the result of a canceled call. It is longer than EndStreams waits, so that
// EndStreams does not report such a call as withdrawn.
const withdrawalTimeout = 5 * time.Second

// awaitWithdrawal waits for the result of a canceled call whose client is still there. The call may have been applied
// just before, and its reply must then not be lost.
func (s *submitted) awaitWithdrawal(ctx context.Context) error {
	timer := time.NewTimer(withdrawalTimeout)
	defer timer.Stop()
	select {
	case <-s.ended:
		return admit.WhyEnded(ctx, s.result(ctx))
	case <-timer.C:
		return admit.ErrNotWithdrawn
	}
}

// serveOwnKind serves the gRPC calls of unknown services as methods of user-defined kinds. The procedure
// is /Kind/Method, and the grain's key is in the metadata. Only the shard's owner needs to know the kind,
// so the request stays encoded, and is submitted as a write.
func (c *core) serveOwnKind(write, watch *admit.Endpoint, stream grpc.ServerStream) error {
	ctx := stream.Context()
	procedure, _ := grpc.MethodFromServerStream(stream)
	kind, method, ok := wire.OwnKind(procedure)
	if !ok {
		return write.Transport.Fail(ctx, errNoMethod(procedure))
	}
	in := new(rawMessage)
	taken, unread := c.admitGRPC(ctx, write, func() (int, error) {
		err := stream.RecvMsg(in)
		return len(in.bytes), err
	})
	defer c.cfg.Memory.Release(taken)
	if unread != nil {
		return unread
	}
	md := admit.IncomingMetadata(ctx)
	key, err := wire.OnlyKey(md[wire.HeaderKey], md[wire.HeaderKey+"-bin"])
	if err != nil {
		return write.Transport.Fail(ctx, err)
	}
	if read := c.watchRPCs[procedure]; read != "" {
		q := &quernv1.GrainServiceWatchRequest{Key: key, Kind: kind, Method: read, Request: in.bytes, Encoding: quernv1.Encoding_ENCODING_PROTO}
		send := countedSend(stream)
		return c.watchReplies(ctx, watch, remoteAddr(ctx), q, func(reply []byte) error { return send(&rawMessage{reply}) })
	}
	idempotencyKey, err := wire.IdempotencyKey(md, wire.HeaderIdempotencyKey, nil)
	if err != nil {
		return write.Transport.Fail(ctx, err)
	}
	command := &quernv1.GrainCommand{
		Key: key, IdempotencyKey: idempotencyKey,
		Kind: kind, Method: method, Request: in.bytes, Encoding: quernv1.Encoding_ENCODING_PROTO,
	}
	sendUncompressed(ctx)
	out, failed := submit(ctx, c, write, command)
	if failed != nil {
		return failed
	}
	reply, failed := countReply(ctx, write, &rawMessage{out.GetReply()}, c.control.ReadsOnly(command))
	if failed != nil {
		return failed
	}
	return stream.SendMsg(reply)
}

// reflected adds the services of user-defined kinds to the services that reflection lists, provided
// that their descriptors are linked into the binary.
type reflected struct {
	*grpc.Server

	kinds []string
}

// GetServiceInfo implements reflection.ServiceInfoProvider.
func (r reflected) GetServiceInfo() map[string]grpc.ServiceInfo {
	all := r.Server.GetServiceInfo()
	for _, name := range r.kinds {
		if d := serviceOf(name); d != nil {
			all[name] = grpc.ServiceInfo{Metadata: d.ParentFile().Path()}
		}
	}
	return all
}
