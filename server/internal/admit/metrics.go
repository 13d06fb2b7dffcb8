package admit

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/observe/histogram"
)

// maxReasons is the maximum number of failure reasons that have their own counter.
const maxReasons = 64

// Metrics holds the metrics of one method on one transport.
type Metrics struct {
	set               *metrics.Set
	transport, method string

	OK      *metrics.Counter // successful calls
	failed  [maxReasons]atomic.Pointer[metrics.Counter]
	seconds atomic.Pointer[metrics.PrometheusHistogram] // nil before the first call
}

// NewMetrics registers the metrics of a method on a transport.
func NewMetrics(set *metrics.Set, transport string, of *handles.Method) *Metrics {
	m := &Metrics{set: set, transport: transport, method: of.Kind + "." + of.Name}
	m.OK = m.counter("OK")
	return m
}

func (m *Metrics) counter(reason string) *metrics.Counter {
	return m.set.GetOrCreateCounter(fmt.Sprintf(
		"quern_server_requests_total{transport=%q,method=%q,reason=%q}", m.transport, m.method, reason))
}

// Fail counts a failure. The counter for each reason is looked up once and cached.
func (m *Metrics) Fail(reason failure.Reason) {
	slot := &m.failed[min(int(reason), maxReasons-1)]
	c := slot.Load()
	if c == nil {
		c = m.counter(reason.String())
		slot.Store(c)
	}
	c.Inc()
}

// took records the time that a call spent in the backend. The histogram is created on first use,
// because /metrics prints all buckets of every histogram.
func (m *Metrics) took(d time.Duration) {
	h := m.seconds.Load()
	if h == nil {
		h = histogram.Seconds(m.set, fmt.Sprintf("quern_server_request_seconds{transport=%q,method=%q}", m.transport, m.method))
		m.seconds.Store(h)
	}
	h.Update(d.Seconds())
}
