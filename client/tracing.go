package client

import (
	"context"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// invokeTraced is invoke for a context that holds a sampled span.
func (c *Client) invokeTraced(ctx context.Context, op *handles.Operation) error {
	span, info := tracing.ForClient(ctx).Call(ctx, callinfo.From(ctx), op)
	err := c.invoke(callinfo.With(ctx, info), info, op)
	span.Answered(op.Origin, err)
	return err
}

// unsampledInfo is the encoded Info of the calls that carry nothing but the decision not to sample.
var unsampledInfo = tracing.AsUnsampled(nil).Append(nil)

// unsampled returns a context whose calls tell their handlers that the trace is not sampled.
func unsampled(ctx context.Context) context.Context {
	return callinfo.With(ctx, tracing.AsUnsampled(callinfo.From(ctx)))
}

// unaryClaims returns the metadata and the trace context of a unary call. Such a call also carries a
// span that is not sampled, because the node would otherwise start a new trace.
func unaryClaims(ctx context.Context) *callinfo.Info {
	info := callinfo.From(ctx).Claims()
	if tracing.Sampled(ctx) { // invokeTraced has put its own span into info
		return info
	}
	return tracing.With(ctx, info)
}

// traceBatch starts the span of a batch, and returns the context with which the batch is sent.
func traceBatch(ctx context.Context, ops []*handles.Operation) (context.Context, tracing.Span) {
	if !tracing.Sampled(ctx) {
		return unsampled(ctx), tracing.Span{}
	}
	span, info := tracing.ForClient(ctx).Batch(ctx, callinfo.From(ctx), len(ops))
	return callinfo.With(span.In(ctx), info), span
}
