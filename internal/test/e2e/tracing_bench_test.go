//go:build system

package e2e

import (
	"context"
	"math/rand/v2"
	"testing"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
)

// discardSpans is an exporter that drops all spans.
type discardSpans struct{}

func (discardSpans) ExportSpans(context.Context, []sdktrace.ReadOnlySpan) error { return nil }
func (discardSpans) Shutdown(context.Context) error                             { return nil }

// BenchmarkTracing compares calls without a tracer and calls of which 1% belong to a sampled trace.
// The callers' own spans are started in advance, because they are not Quern's cost.
func BenchmarkTracing(b *testing.B) {
	for _, name := range []string{"off", "sampled=1%"} {
		cfg := quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Kinds: []*grains.Kind{accounts()}}
		var contexts [100]context.Context
		for i := range contexts {
			contexts[i] = b.Context()
		}
		if name != "off" {
			provider := sdktrace.NewTracerProvider(sdktrace.WithBatcher(discardSpans{}))
			b.Cleanup(func() { _ = provider.Shutdown(context.Background()) })
			cfg.TracerProvider = provider
			unsampled := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1}, SpanID: trace.SpanID{1}})
			for i := range contexts {
				contexts[i], _ = provider.Tracer("bench").Start(trace.ContextWithSpanContext(b.Context(), unsampled), "request") //nolint:fatcontext // the contexts are siblings
			}
			contexts[0], _ = provider.Tracer("bench").Start(b.Context(), "request")
		}
		b.Run(name, func(b *testing.B) { benchmarkTracing(b, cfg, contexts[:]) })
	}
}

func benchmarkTracing(b *testing.B, cfg quern.Config, contexts []context.Context) {
	b.Helper()
	node, err := quern.Open(b.Context(), cfg)
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = node.Close(b.Context()) }()
	c, err := client.Dial(b.Context(), node.GRPCAddr())
	if err != nil {
		b.Fatal(err)
	}
	defer c.Close()
	b.Run("embedded", func(b *testing.B) {
		b.ReportAllocs()
		for i := 0; b.Loop(); i++ {
			if _, err := deposit.Call(contexts[i%len(contexts)], node, "a", 1); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("network", func(b *testing.B) {
		writeKeys(b, c, 1000, func(key string) error {
			_, err := deposit.Call(contexts[rand.IntN(len(contexts))], c, key, 1)
			return err
		})
	})
}
