package admit

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// traced returns work that runs an operation's work w in a span. The operation continues that span.
// The span reads the argument origin when it ends.
func (e *Endpoint) traced(request proto.Message, origin *handles.Origin, w Work) WorkFunc {
	return func(ctx context.Context) (err error) {
		span, info := e.control.Tracer.Serve(ctx, callinfo.From(ctx), e.Method, request)
		err = tracing.ErrAborted
		defer func() { span.Answered(*origin, err) }()
		return w.Run(callinfo.With(span.In(ctx), info))
	}
}

// tracedWatch returns work that runs a watch in a span. The watch's reads do not continue the span,
// because there is no limit to their number.
func (e *Endpoint) tracedWatch(request proto.Message, w WorkFunc) WorkFunc {
	return func(ctx context.Context) (err error) {
		span, _ := e.control.Tracer.Serve(ctx, callinfo.From(ctx), e.Method, request)
		err = tracing.ErrAborted
		defer func() {
			if ctx.Err() != nil && err != tracing.ErrAborted { //nolint:errorlint // it is never wrapped
				span.End(nil) // the usual end of a watch
			} else {
				span.End(err)
			}
		}()
		return w(untraced(ctx))
	}
}

// untraced removes the trace context from the Info in ctx, so that it is neither forwarded nor stored.
func untraced(ctx context.Context) context.Context {
	if info := callinfo.From(ctx); tracing.Carried(info) {
		return callinfo.With(ctx, tracing.Without(info))
	}
	return ctx
}
