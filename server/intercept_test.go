package server_test

import (
	"context"
	"errors"
	"testing"

	"go.opentelemetry.io/otel/codes"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/server"
)

func TestPanicFailsSpan(t *testing.T) {
	t.Parallel()
	spans := tracetest.NewSpanRecorder()
	s := start(t, &fake{answer: func(context.Context, *handles.Operation) error { panic("a defect") }}, func(c *server.Config) {
		c.Tracer = tracing.New(sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans)), "n", nil)
	})
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	c, err := client.DialWith(ctx, s.GRPCAddr(), client.Options{Unary: true})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Counter("k").Get(ctx); !errors.Is(err, failure.Internal) {
		t.Fatalf("got %v, want INTERNAL", err)
	}
	if ended := spans.Ended(); len(ended) != 1 || ended[0].Status() != (sdktrace.Status{Code: codes.Error, Description: "INTERNAL"}) {
		t.Errorf("got the spans %v, want one that has failed", tracetest.SpanStubsFromReadOnlySpans(ended))
	}
}
