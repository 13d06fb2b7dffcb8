package server

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/tracing"
)

// traced returns work that runs an operation's work w in a span. The operation continues that span.
// The span reads the argument origin when it ends.
func (c *caller) traced(request proto.Message, origin *handles.Origin, w work) workFunc {
	return func(ctx context.Context, b Backend) (err error) {
		span, info := c.tracer.Serve(ctx, callinfo.From(ctx), c.method, request)
		err = tracing.ErrAborted
		defer func() { span.Answered(*origin, err) }()
		return w.run(callinfo.With(span.In(ctx), info), b)
	}
}

// tracedWatch returns work that runs a watch in a span. The watch's reads do not continue the span,
// because there is no limit to their number.
func (c *caller) tracedWatch(request proto.Message, w workFunc) workFunc {
	return func(ctx context.Context, b Backend) (err error) {
		span, _ := c.tracer.Serve(ctx, callinfo.From(ctx), c.method, request)
		err = tracing.ErrAborted
		defer func() {
			if ctx.Err() != nil && err != tracing.ErrAborted { //nolint:errorlint // it is never wrapped
				span.End(nil) // the usual end of a watch
			} else {
				span.End(err)
			}
		}()
		return w(untraced(ctx), b)
	}
}

// untraced removes the trace context from the Info in ctx, so that it is neither forwarded nor stored.
func untraced(ctx context.Context) context.Context {
	if info := callinfo.From(ctx); tracing.Carried(info) {
		return callinfo.With(ctx, tracing.Without(info))
	}
	return ctx
}

// startSpan starts the span of a stream's operation that carries a trace context. A node without a
// tracer passes the context on unchanged.
func (o *streamOp) startSpan() {
	switch op, tracer := &o.sub.Op, o.stream.grains.tracer; {
	case op.Method == handles.GrainPoll:
		op.Info = tracing.Without(op.Info)
	case tracer != nil && !tracing.Unsampled(op.Info):
		o.span, op.Info = tracer.Serve(context.Background(), op.Info, op.Method, op.Request)
	}
}
