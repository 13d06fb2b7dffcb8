package admit

import (
	"context"
	"errors"
	"log/slog"
	"runtime/debug"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/listen"
)

// A Transport abstracts the differences between gRPC and HTTP. Implementations are safe for
// concurrent use.
type Transport interface {
	// Answered sends the client the node, shard and epoch that served the call. The method is
	// called at most once per call, before the reply or the error is sent.
	Answered(ctx context.Context, o handles.Origin)
	// Fail converts a failure to the transport's error type.
	Fail(ctx context.Context, e *failure.Error) error
}

// Control holds the rules and the limits that all requests to a server share. Its exported fields must
// not change once it is in use. Memory, Access, Reads, Waits, Intercept and Tracer may be nil; see server.Config.
type Control struct {
	Calls     *Limiter
	Watches   *Watches
	Memory    *listen.Memory
	Access    *access.Control
	Repairs   access.Repairs
	Reads     func(kind, method string) bool
	Waits     func(kind, method string) bool
	Intercept Interceptor
	// Logins is nil unless a program's middleware authenticates the requests.
	Logins *Logins
	// ClientOf, if not nil, names the client of a watch, so that the watches of each client are limited. The
	// name "claimed" is empty, or more precise but easy to forge.
	ClientOf func(ctx context.Context, conn string) (proven, claimed string)

	Clustered bool   // other nodes may forward requests to this one
	NodeName  string // the DNS name in the certificates of nodes; empty if TLS is off
	Plaintext bool   // connections without TLS are accepted although TLS is on
	// RequireCertificate is set if a client must present a certificate.
	RequireCertificate bool

	Log     *slog.Logger
	Metrics *metrics.Set
	Failed  func(*handles.Method, failure.Reason) // may be nil; see server.Config
	Tracer  *tracing.Tracer

	refusals Pacer
}

// Endpoint admits the calls of one method on one transport.
type Endpoint struct {
	Method    *handles.Method
	Transport Transport

	control *Control
	need    *access.Need
	metrics *Metrics
	// reading and waiting are the endpoints to which For can pass a command, or nil.
	reading, waiting *Endpoint
}

// Endpoint returns the endpoint of a method on a transport, which has the given label in the metrics.
func (c *Control) Endpoint(m *handles.Method, t Transport, label string) *Endpoint {
	e := &Endpoint{Method: m, Transport: t, control: c, need: access.NeedOf(m.Procedure), metrics: NewMetrics(c.Metrics, label, m)}
	if c.Reads != nil && (m == invoke.GrainWrite || m == invoke.GrainWriteSlow) {
		e.reading = c.Endpoint(invoke.GrainRead, t, label)
	}
	if m == invoke.GrainWrite {
		e.waiting = c.Endpoint(invoke.GrainWriteSlow, t, label)
	}
	return e
}

// For returns the endpoint that a client would have chosen for a command if it knew the method as this node does.
// A read needs only the right to read, and is repeated if its owner is lost. A call that may wait counts neither
// as in flight nor in the latency of writes. How the command runs is decided by the grain's owner.
func (e *Endpoint) For(in *quernv1.GrainCommand) Endpoint {
	as := *e
	switch {
	case e.reading != nil && e.control.Reads(in.GetKind(), in.GetMethod()):
		as = *e.reading
	case e.waiting != nil && e.control.MayWait(in.GetKind(), in.GetMethod()):
		as = *e.waiting
	}
	as.Transport = e.Transport
	return as
}

// Over returns a copy of the endpoint that responds through t.
func (e *Endpoint) Over(t Transport) *Endpoint {
	over := *e
	over.Transport = t
	return &over
}

// Refuse counts a failed call, and returns the error to give to the transport.
func (e *Endpoint) Refuse(ctx context.Context, why *failure.Error) error {
	e.metrics.Fail(why.Reason)
	e.control.ReportFailure(e.Method, why.Reason)
	return e.Transport.Fail(ctx, why)
}

// PeerKind is the kind of the methods that only nodes may call.
const PeerKind = "peer"

// ReportFailure passes the failure of a call that has not been forwarded to c.Failed.
func (c *Control) ReportFailure(m *handles.Method, reason failure.Reason) {
	if c.Failed != nil && m.Kind != PeerKind {
		c.Failed(m, reason)
	}
}

// Work is what a call does once it has been admitted. The type is an interface instead of a
// function because a closure would cost an allocation per call.
type Work interface {
	Run(ctx context.Context) error
}

// WorkFunc adapts a function to Work.
type WorkFunc func(ctx context.Context) error

// Run implements Work.
func (f WorkFunc) Run(ctx context.Context) error { return f(ctx) }

// Run authorizes and admits a call, runs w, records metrics, and converts any error for the
// transport. The work w fills in the fields of origin as they become known.
func (e *Endpoint) Run(ctx context.Context, request proto.Message, origin *handles.Origin, w Work) error {
	if e.control.Access != nil {
		allowed, done, refused := e.authorize(ctx, request)
		defer done()
		if refused != nil {
			return e.Refuse(ctx, refused)
		}
		ctx = allowed
	}
	ctx, refused := e.control.withInfo(ctx)
	if refused == nil {
		refused = e.control.Calls.enterCall(e.Method)
	}
	if refused != nil {
		return e.Refuse(ctx, refused)
	}
	defer e.control.Calls.leaveCall(e.Method)
	o, isOperation := w.(OperationWork)
	if isOperation && e.control.Intercept != nil {
		w = e.control.intercepted(o)
	}
	if isOperation && e.control.Tracer != nil && e.Method != invoke.GrainPoll {
		w = e.traced(request, origin, w)
	} else {
		ctx = untraced(ctx)
	}
	begin := time.Now()
	err := e.recovering(ctx, w)
	e.metrics.took(time.Since(begin))
	if origin.Node != "" {
		e.Transport.Answered(ctx, *origin)
	}
	if err == nil {
		e.metrics.OK.Inc()
		return nil
	}
	if e.control.Access != nil {
		err = WhyEnded(ctx, err)
	}
	why := e.control.Failure(ctx, e.Method.Procedure, err)
	isSlow := invoke.IsSlow(e.Method, request, e.control.Waits)
	if why.Reason == failure.Canceled && isOperation && (isSlow || !e.Method.Waits) && hasTimedOut(ctx, begin) {
		why = failure.Wrap(err, failure.DeadlineExceeded, "the caller stopped waiting before the reply was ready")
	}
	if why.Reason == failure.DeadlineExceeded && isSlow { // Refuse takes it for a call that is expected to reach its deadline
		e.control.ReportFailure(invoke.GrainWrite, why.Reason)
	}
	return e.Refuse(ctx, why)
}

// longWait is the time after which a caller that leaves without having sent a deadline is taken to have timed out.
const longWait = time.Second

// hasTimedOut reports whether a call's caller has left because it has waited too long. A gRPC client cancels a call at
// its own deadline, which is a little earlier than the node's, and an HTTP client only closes the connection.
func hasTimedOut(ctx context.Context, begin time.Time) bool {
	waited := time.Since(begin)
	if deadline, ok := ctx.Deadline(); ok {
		return ctx.Err() != nil && time.Until(deadline) < waited/4
	}
	return ctx.Err() != nil && waited >= longWait
}

// recovering runs w unless ctx has already ended. It turns a panic into an error, because a bug
// in one call must not crash the process.
func (e *Endpoint) recovering(ctx context.Context, w Work) (err error) {
	if err := ctx.Err(); err != nil {
		return err
	}
	defer func() {
		if p := recover(); p != nil {
			err = e.control.Panicked(ctx, e.Method.Procedure, p)
		}
	}()
	return w.Run(ctx)
}

// Failure converts any error to a *failure.Error, the only type that clients see. An unexpected
// error is logged here, and the client is only told to look in the log.
func (c *Control) Failure(ctx context.Context, procedure string, err error) *failure.Error {
	if e, ok := errors.AsType[*failure.Error](err); ok {
		return e
	}
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return failure.Wrap(err, failure.DeadlineExceeded, "deadline exceeded before the reply was ready")
	case errors.Is(err, context.Canceled):
		return failure.Wrap(err, failure.Canceled, "canceled before the reply was ready")
	}
	c.Log.ErrorContext(ctx, "call failed with an internal error", slog.String("method", procedure), slog.Any("err", err))
	return failure.Wrap(err, failure.Internal, seeLog)
}

// Panicked logs a panic that the calling goroutine has just recovered, and returns the client's error.
func (c *Control) Panicked(ctx context.Context, procedure string, value any) *failure.Error {
	c.Log.ErrorContext(ctx, "panic in a call", slog.String("method", procedure), slog.Any("err", value), slog.String("stack", string(debug.Stack())))
	return failure.New(failure.Internal, seeLog)
}

const seeLog = "internal error; see the node's log for details"

// TooLarge returns the error for a message that exceeds the size limit.
func TooLarge(limit int) *failure.Error {
	return failure.New(failure.Limit, "message too large: limit %d bytes; sizes count the encoded form", limit)
}
