package tracing

import (
	"context"
	"encoding/binary"
	"math/rand/v2"

	"go.opentelemetry.io/otel/trace"

	"github.com/quern-io/quern/internal/wire/callinfo"
)

// anyUnsampled is a trace context that stands for any trace that is not sampled. Calls of different
// traces can share it, so a batch holds it only once. A sampler that decides by a ratio of the trace IDs
// picks this ID last.
const anyUnsampled = "00-ffffffffffffffffffffffffffffffff-ffffffffffffffff-00"

var onlyUnsampled = &callinfo.Info{TraceParent: anyUnsampled}

// Unsampled reports whether info carries a trace that is not sampled. It reads only the flags.
func Unsampled(info *callinfo.Info) bool {
	const last = len(anyUnsampled) - 1
	if info == nil || len(info.TraceParent) <= last {
		return false
	}
	switch info.TraceParent[last] {
	case '0', '2', '4', '6', '8', 'a', 'c', 'e':
		return true
	default:
		return false
	}
}

// Wanted reports whether info carries a trace that may be sampled.
func Wanted(info *callinfo.Info) bool { return Carried(info) && !Unsampled(info) }

// AsUnsampled returns a version of info whose trace is not sampled. It does not allocate if info is nil.
func AsUnsampled(info *callinfo.Info) *callinfo.Info {
	switch {
	case info == nil:
		return onlyUnsampled
	case Unsampled(info):
		return info
	}
	marked := info.Copy()
	marked.SetTrace(anyUnsampled, "")
	return &marked
}

// JoinUnsampled returns a context for a program's code. If info's trace is not sampled, the spans that
// start under that context belong to the trace. Otherwise, the result is ctx.
func JoinUnsampled(ctx context.Context, info *callinfo.Info) context.Context {
	if !Unsampled(info) {
		return ctx
	}
	return parentOf(ctx, info)
}

// withOwnID replaces the first half of the trace ID in ctx, so that unrelated calls do not show the
// same ID in logs. Samplers read the second half.
func withOwnID(ctx context.Context) context.Context {
	span := trace.SpanContextFromContext(ctx)
	id := span.TraceID()
	binary.BigEndian.PutUint64(id[:], rand.Uint64())
	return trace.ContextWithSpanContext(ctx, span.WithTraceID(id))
}
