package serving

import (
	"context"
	"log/slog"
	"sync/atomic"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/quern-io/quern/internal/observe/problem"
)

// spanQueue is the SDK's batch processor with a count of the spans that are lost. The SDK does not tell when its
// queue overflows, so spanQueue drops a span before that can happen.
type spanQueue struct {
	sdktrace.SpanProcessor

	capacity int64
	queued   atomic.Int64 // the spans that have not reached the exporter
	dropped  *problem.Tally
}

func newSpanQueue(to sdktrace.SpanExporter, log *slog.Logger) *spanQueue {
	q := &spanQueue{dropped: problem.DroppedSpans.Tally(log, "spans were dropped")}
	q.SpanProcessor = sdktrace.NewBatchSpanProcessor(countingExporter{to, q}, func(o *sdktrace.BatchSpanProcessorOptions) {
		q.capacity = int64(o.MaxQueueSize)
	})
	return q
}

// OnEnd implements sdktrace.SpanProcessor.
func (q *spanQueue) OnEnd(s sdktrace.ReadOnlySpan) {
	if !s.SpanContext().IsSampled() {
		return
	}
	if q.queued.Add(1) > q.capacity {
		q.queued.Add(-1)
		q.dropped.Add(1)
		return
	}
	q.SpanProcessor.OnEnd(s)
}

// Shutdown implements sdktrace.SpanProcessor.
func (q *spanQueue) Shutdown(ctx context.Context) error {
	defer q.dropped.Flush()
	return q.SpanProcessor.Shutdown(ctx)
}

type countingExporter struct {
	sdktrace.SpanExporter

	queue *spanQueue
}

// ExportSpans implements sdktrace.SpanExporter.
func (e countingExporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	e.queue.queued.Add(-int64(len(spans)))
	err := e.SpanExporter.ExportSpans(ctx, spans)
	if err != nil {
		e.queue.dropped.Add(len(spans))
	}
	return err
}
