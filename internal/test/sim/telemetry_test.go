package sim_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/quern-io/quern/internal/node"
)

// One of every tracedEvery calls of the clients belongs to a sampled trace.
const tracedEvery = 16

// sampled returns a context that belongs to the sampled trace with the given number.
func sampled(ctx context.Context, number int64) context.Context {
	parent := trace.SpanContextConfig{SpanID: trace.SpanID{1}, TraceFlags: trace.FlagsSampled}
	binary.BigEndian.PutUint64(parent.TraceID[:], uint64(number))
	return trace.ContextWithSpanContext(ctx, trace.NewSpanContext(parent))
}

// telemetry checks the metrics and the spans of one process. Every span must end. The handler of
// Depot/Unload counts its own runs, and the metrics and the spans must agree with it.
type telemetry struct {
	mu      sync.Mutex              // guards the fields below
	unended map[trace.SpanID]string // the names of the spans that have not ended
	// These maps count the runs of Depot/Unload by outcome: as the handler has seen them, and as the
	// spans report them.
	runs, spans map[string]int
}

func newTelemetry() *telemetry {
	return &telemetry{unended: make(map[trace.SpanID]string), runs: make(map[string]int), spans: make(map[string]int)}
}

// provider returns a provider that continues sampled traces, and starts none.
func (m *telemetry) provider() trace.TracerProvider {
	return sdktrace.NewTracerProvider(sdktrace.WithSampler(sdktrace.ParentBased(sdktrace.NeverSample())), sdktrace.WithSpanProcessor(m))
}

// ran counts a run of Depot/Unload.
func (m *telemetry) ran(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.runs[outcomeName(errors.Is(err, declined), err != nil)]++
}

func outcomeName(refused, failed bool) string {
	switch {
	case refused:
		return "refused"
	case failed:
		return "failed"
	default:
		return "ok"
	}
}

func (m *telemetry) OnStart(_ context.Context, s sdktrace.ReadWriteSpan) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.unended[s.SpanContext().SpanID()] = s.Name()
}

func (m *telemetry) OnEnd(s sdktrace.ReadOnlySpan) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.unended, s.SpanContext().SpanID())
	if s.Name() == "handle Depot/Unload" {
		refused := slices.Contains(s.Attributes(), attribute.String("quern.refusal", string(declined)))
		m.spans[outcomeName(refused, s.Status().Code == codes.Error)]++
	}
}

func (*telemetry) Shutdown(context.Context) error   { return nil }
func (*telemetry) ForceFlush(context.Context) error { return nil }

func (m *telemetry) check(n *node.Node) error {
	var scraped strings.Builder
	n.Metrics().WritePrometheus(&scraped)
	counted := make(map[string]int)
	for line := range strings.Lines(scraped.String()) {
		var (
			outcome string
			runs    int
		)
		if _, err := fmt.Sscanf(line, `quern_method_runs_total{kind="Depot",method="Unload",source="message",outcome=%q} %d`, &outcome, &runs); err == nil && runs > 0 {
			counted[outcome] = runs
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if !maps.Equal(counted, m.runs) || !maps.Equal(m.spans, m.runs) || len(m.unended) > 0 {
		return fmt.Errorf("Depot/Unload has had the runs %v, the metrics have %v, and the spans %v; these spans have not ended: %v", m.runs, counted, m.spans, m.unended)
	}
	return nil
}

// checkTelemetry checks the running processes.
func (w *world) checkTelemetry() bool {
	return w.eventually("the metrics and the spans agree with the handlers", func(context.Context) error {
		for _, m := range w.members() {
			p := m.last()
			n := p.node.Load()
			if n == nil {
				return fmt.Errorf("%s has not started", m.name)
			}
			if err := p.telemetry.check(n); err != nil {
				return fmt.Errorf("%s: %w", m.name, err)
			}
		}
		return nil
	})
}
