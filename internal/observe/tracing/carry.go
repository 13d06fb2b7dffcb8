package tracing

import (
	"context"

	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/quern-io/quern/internal/wire/callinfo"
)

// Sampled reports whether ctx holds a span of a sampled trace.
func Sampled(ctx context.Context) bool { return trace.SpanContextFromContext(ctx).IsSampled() }

// Present reports whether ctx holds a span, sampled or not.
func Present(ctx context.Context) bool { return trace.SpanContextFromContext(ctx).IsValid() }

// Decision combines Present and Sampled, and searches ctx only once.
func Decision(ctx context.Context) (present, sampled bool) {
	span := trace.SpanContextFromContext(ctx)
	return span.IsValid(), span.IsSampled()
}

// Carried reports whether info has a trace context, which may be malformed.
func Carried(info *callinfo.Info) bool { return info != nil && info.TraceParent != "" }

// Context returns a context that holds only the span that info carries. The context is empty if info
// has no valid trace context.
func Context(info *callinfo.Info) context.Context { return extract(context.Background(), info) }

// Without returns a version of info that has no trace context.
func Without(info *callinfo.Info) *callinfo.Info {
	if !Carried(info) {
		return info
	}
	bare := info.Copy()
	bare.SetTrace("", "")
	return bare.OrNil()
}

// With returns a version of info that carries the span in ctx, even if that span is not sampled. It
// returns info itself if ctx has no span.
func With(ctx context.Context, info *callinfo.Info) *callinfo.Info {
	if !Present(ctx) {
		return info
	}
	traced := info.Copy()
	traced.TraceState = ""
	propagation.TraceContext{}.Inject(ctx, (*carrier)(&traced))
	traced.SetTrace(traced.TraceParent, traced.TraceState) // drops a state that is too long
	return &traced
}

// parentOf returns a context that holds the parent for a new span. A span in ctx is preferred, because
// a middleware or a handler has started it under the span that info carries.
func parentOf(ctx context.Context, info *callinfo.Info) context.Context {
	if Present(ctx) {
		return ctx
	}
	return extract(ctx, info)
}

func extract(ctx context.Context, info *callinfo.Info) context.Context {
	if !Carried(info) {
		return ctx
	}
	ctx = propagation.TraceContext{}.Extract(ctx, (*carrier)(info))
	if info.TraceParent == anyUnsampled {
		return withOwnID(ctx)
	}
	return ctx
}

// carrier adapts an Info to propagation.TextMapCarrier.
type carrier callinfo.Info

const (
	headerParent = "traceparent"
	headerState  = "tracestate"
)

// Get implements propagation.TextMapCarrier.
func (c *carrier) Get(key string) string {
	switch key {
	case headerParent:
		return c.TraceParent
	case headerState:
		return c.TraceState
	default:
		return ""
	}
}

// Set implements propagation.TextMapCarrier.
func (c *carrier) Set(key, value string) {
	switch key {
	case headerParent:
		c.TraceParent = value
	case headerState:
		c.TraceState = value
	}
}

// Keys implements propagation.TextMapCarrier.
func (*carrier) Keys() []string { return []string{headerParent, headerState} }
