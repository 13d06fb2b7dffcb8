package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/access"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/tracing"
)

// A transport abstracts the differences between gRPC and HTTP. Implementations are safe for
// concurrent use.
type transport interface {
	// answered sends the client the node, shard and epoch that served the call. The method is
	// called at most once per call, before the reply or the error is sent.
	answered(ctx context.Context, o handles.Origin)
	// fail converts a failure to the transport's error type.
	fail(ctx context.Context, e *failure.Error) error
}

// core holds the state that all calls share. Its fields do not change after New.
type core struct {
	backend Backend
	admin   Admin
	log     *slog.Logger
	limiter *limiter
	watches *watchTable
	// peers is the backend if this node is part of a cluster, and nil otherwise.
	peers Peer
	// heartbeat is how long a watch may go without an event before a heartbeat is sent.
	heartbeat time.Duration
	// writeTimeout is Config.WriteTimeout, or 0 for no limit.
	writeTimeout time.Duration
	// nodeName is the DNS name in the certificates of the cluster's nodes, or empty if TLS is off.
	// plaintext is true if connections without TLS are also accepted.
	nodeName  string
	plaintext bool
	// access authorizes requests. If the field is nil, everything is allowed.
	access   *access.Control
	refusals *spacing // paces the responses to denied requests
	// reads reports whether a method of a user-defined kind is known to be read-only. The function
	// may be nil.
	reads func(kind, method string) bool
	// tracer is nil if the node records no spans.
	tracer *tracing.Tracer
	// apis is Config.APIs.
	apis []kind.API
	// intercept and isWatch are Config.Intercept and Config.Watches. Both may be nil.
	intercept Interceptor
	isWatch   func(kind, name string) bool
	// timedCursors is Config.TimedCursors, and may be nil.
	timedCursors func() bool
}

// caller runs the calls of one method on one transport.
type caller struct {
	*core
	transport transport
	method    *handles.Method
	need      *access.Need
	metrics   *methodMetrics
}

// keyed is implemented by every request that addresses a key.
type keyed interface{ GetKey() string }

type keyedMessage interface {
	proto.Message
	keyed
}

// idempotent is implemented by every write request.
type idempotent interface{ GetIdempotencyKey() string }

// work is the part of a call that runs against the backend. The type is an interface instead of a
// function because a closure would cost an allocation per call.
type work interface {
	run(ctx context.Context, b Backend) error
}

type workFunc func(ctx context.Context, b Backend) error

func (f workFunc) run(ctx context.Context, b Backend) error { return f(ctx, b) }

// run authorizes and admits a call, runs w, records metrics, and converts any error for the
// transport. The work w fills in the fields of the argument origin as they become known.
func (c *caller) run(ctx context.Context, request proto.Message, origin *handles.Origin, w work) error {
	if c.access != nil {
		allowed, done, refused := c.authorize(ctx, request)
		defer done()
		if refused != nil {
			c.metrics.fail(refused.Reason)
			return c.transport.fail(ctx, refused)
		}
		ctx = allowed
	}
	ctx, refused := c.withInfo(ctx)
	if refused == nil {
		refused = c.limiter.enterCall(c.method)
	}
	if refused != nil {
		c.metrics.fail(refused.Reason)
		return c.transport.fail(ctx, refused)
	}
	defer c.limiter.leaveCall(c.method)
	o, isOperation := w.(operationWork)
	if isOperation && c.intercept != nil {
		w = c.intercepted(TargetOf(o.operation()), w)
	}
	if isOperation && c.tracer != nil && c.method != handles.GrainPoll {
		w = c.traced(request, origin, w)
	} else {
		ctx = untraced(ctx)
	}
	begin := time.Now()
	err := c.guarded(ctx, w)
	c.metrics.took(time.Since(begin))
	if origin.Node != "" {
		c.transport.answered(ctx, *origin)
	}
	if err == nil {
		c.metrics.ok.Inc()
		return nil
	}
	if c.access != nil {
		err = whyEnded(ctx, err)
	}
	e := c.failure(ctx, c.method.Procedure, err)
	c.metrics.fail(e.Reason)
	return c.transport.fail(ctx, e)
}

// guarded runs w unless ctx has already ended. guarded turns a panic into an error, because a bug
// in one call must not crash the process.
func (c *caller) guarded(ctx context.Context, w work) (err error) {
	if err := ctx.Err(); err != nil {
		return err
	}
	defer func() {
		if p := recover(); p != nil {
			err = &panicked{value: p, stack: debug.Stack()}
		}
	}()
	return w.run(ctx, c.backend)
}

// panicked is the error for a recovered panic.
type panicked struct {
	value any
	stack []byte
}

func (p *panicked) Error() string { return fmt.Sprintf("panic: %v", p.value) }

// failure converts any error to a *failure.Error, the only type that clients see. An unexpected
// error is logged here, and the client is only told to look in the log.
func (c *core) failure(ctx context.Context, procedure string, err error) *failure.Error {
	var (
		e *failure.Error
		p *panicked
	)
	switch {
	case errors.As(err, &e):
		return e
	case errors.Is(err, context.DeadlineExceeded):
		return failure.Wrap(err, failure.DeadlineExceeded, "deadline exceeded before the reply was ready")
	case errors.Is(err, context.Canceled):
		return failure.Wrap(err, failure.Canceled, "canceled before the reply was ready")
	case errors.As(err, &p):
		c.log.ErrorContext(ctx, "panic in a call", slog.String("method", procedure),
			slog.Any("err", p.value), slog.String("stack", string(p.stack)))
	default:
		c.log.ErrorContext(ctx, "call failed with an internal error", slog.String("method", procedure),
			slog.Any("err", err))
	}
	return failure.Wrap(err, failure.Internal, "internal error; see the node's log for details")
}
