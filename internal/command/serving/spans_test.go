package serving

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.opentelemetry.io/otel"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/quern-io/quern/internal/observe/problem"
)

// stalledExporter lets its first export time out, and counts the spans of the others.
type stalledExporter struct{ exports, spans int }

func (*stalledExporter) Shutdown(context.Context) error { return nil }

func (e *stalledExporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	e.exports++
	if e.exports == 1 {
		<-ctx.Done()
		return ctx.Err()
	}
	e.spans += len(spans)
	return nil
}

func TestEveryLostSpanIsCounted(t *testing.T) {
	setTracing(t, "OTEL_BSP_MAX_QUEUE_SIZE=10", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE=3")
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(error) {})) // that of an earlier test logs outside the bubble
	synctest.Test(t, func(t *testing.T) {
		const spans = 100
		log, problems := problem.Watched(slog.New(slog.DiscardHandler))
		exporter := new(stalledExporter)
		provider := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(newSpanQueue(exporter, log)))
		for range spans {
			_, span := provider.Tracer("test").Start(t.Context(), "span")
			span.End()
			time.Sleep(time.Second)
		}
		if err := provider.Shutdown(t.Context()); err != nil {
			t.Fatal(err)
		}
		got := fmt.Sprint(problems.Current())
		if want := fmt.Sprintf("(total: %d)", spans-exporter.spans); !strings.Contains(got, want) || exporter.spans < spans/2 {
			t.Errorf("%d spans were exported, and the problems are %s", exporter.spans, got)
		}
	})
}
