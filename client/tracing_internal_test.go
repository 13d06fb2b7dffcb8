package client

import (
	"context"
	"slices"
	"testing"

	"go.opentelemetry.io/otel/trace"

	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// TestCallsWithInfosShareABatch mixes calls of different unsampled traces, with different metadata, and
// with neither.
func TestCallsWithInfosShareABatch(t *testing.T) {
	t.Parallel()
	quiet := func(id byte) context.Context {
		span := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{id}, SpanID: trace.SpanID{1}})
		return unsampled(callinfo.With(t.Context(), tracing.With(trace.ContextWithSpanContext(t.Context(), span), nil)))
	}
	tenant := func(name string) context.Context {
		var info callinfo.Info
		info.SetMeta("tenant", name)
		return callinfo.With(t.Context(), &info)
	}
	contexts := []context.Context{quiet(1), quiet(2), tenant("a"), tenant("a"), tenant("b"), t.Context()}
	e := testEngine(1, 1, 100)
	for i, op := range adds(len(contexts)) {
		r := e.rounds.get(1)
		if err := r.add(0, op); err != nil || !r.setInfo(callinfo.From(contexts[i])) {
			t.Fatalf("cannot prepare call %d: %v", i, err)
		}
		e.submit(r)
	}
	b := sentBatches(t, e.streams[0])[0]
	var changes []uint32
	for _, info := range b.Infos {
		changes = append(changes, info.Place)
	}
	if len(b.Requests) != len(contexts) || !slices.Equal(b.Info, unsampledInfo) || !slices.Equal(changes, []uint32{2, 4, 5}) {
		t.Errorf("got %d calls, the info %q and changes at %v", len(b.Requests), b.Info, changes)
	}
}
