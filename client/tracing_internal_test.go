package client

import (
	"testing"

	"go.opentelemetry.io/otel/trace"

	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/tracing"
)

// TestUnsampledCallsShareABatch alternates calls without a trace and calls of different unsampled traces.
func TestUnsampledCallsShareABatch(t *testing.T) {
	t.Parallel()
	e := testEngine(1, 1, 100)
	for i, op := range adds(10) {
		ctx := t.Context()
		if i%2 == 0 {
			span := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1, byte(i)}, SpanID: trace.SpanID{1}})
			ctx = unsampled(callinfo.With(ctx, tracing.With(trace.ContextWithSpanContext(ctx, span), nil)))
		}
		r := e.rounds.get(1)
		if err := r.add(0, op); err != nil || !r.setInfo(ctx) {
			t.Fatalf("cannot prepare call %d: %v", i, err)
		}
		e.submit(r)
	}
	batches := sentBatches(t, e.streams[0])
	if len(batches) != 2 {
		t.Fatalf("got %d batches, want 2", len(batches))
	}
	for i, b := range batches {
		info, err := callinfo.Decode(b.Info)
		if err != nil || len(b.Requests) != 5 || tracing.Unsampled(info) != (i == 1) {
			t.Errorf("batch %d has %d calls and the Info %+v, %v", i, len(b.Requests), info, err)
		}
	}
}
