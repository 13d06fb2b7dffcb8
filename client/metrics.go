package client

import (
	"slices"
	"sync"

	"github.com/VictoriaMetrics/metrics"
)

// Stats returns the client's current counters. The counters are always 0 if Options.Unary is set.
func (c *Client) Stats() Stats {
	if c.engine == nil {
		return Stats{}
	}
	c.engine.mu.Lock()
	defer c.engine.mu.Unlock()
	return c.engine.stats
}

// clientMetrics lists the client metrics. Each metric is the sum over all clients that share a
// set.
var clientMetrics = []struct {
	name  string
	value func(Stats) uint64
}{
	{"quern_client_operations_total", func(s Stats) uint64 { return s.Operations }},
	{"quern_client_operations_failed_total", func(s Stats) uint64 { return s.Failed }},
	{"quern_client_retries_total", func(s Stats) uint64 { return s.Retries }},
	{"quern_client_frames_total", func(s Stats) uint64 { return s.Frames }},
	{"quern_client_connects_total", func(s Stats) uint64 { return s.Connects }},
}

// meters holds one meter for each metrics.Set in which clients are registered.
var meters = struct {
	sync.Mutex

	of map[*metrics.Set]*meter
}{of: make(map[*metrics.Set]*meter)}

// meter sums the counters of the clients that share a set.
type meter struct {
	mu     sync.Mutex // guards the fields below
	open   []*Client
	closed Stats // totals of the clients that were closed
}

func (m *meter) stats() Stats {
	m.mu.Lock()
	defer m.mu.Unlock()
	sum := m.closed
	for _, c := range m.open {
		sum = sum.plus(c.Stats())
	}
	return sum
}

func (s Stats) plus(o Stats) Stats {
	return Stats{
		Operations: s.Operations + o.Operations, Failed: s.Failed + o.Failed, Retries: s.Retries + o.Retries,
		Frames: s.Frames + o.Frames, Connects: s.Connects + o.Connects,
	}
}

// register adds the client to the metrics of Options.Metrics.
func (c *Client) register() {
	set := c.options.Metrics
	if set == nil {
		return
	}
	meters.Lock()
	defer meters.Unlock()
	m := meters.of[set]
	if m == nil {
		m = new(meter)
		meters.of[set] = m
		for _, of := range clientMetrics {
			set.NewGauge(of.name, func() float64 { return float64(of.value(m.stats())) })
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.open = append(m.open, c)
}

// unregister removes the client from its set's metrics, and unregisters those metrics if no other
// client uses the set.
func (c *Client) unregister() {
	set := c.options.Metrics
	if set == nil || c.engine == nil { // the client was never registered
		return
	}
	meters.Lock()
	defer meters.Unlock()
	m := meters.of[set]
	last := c.Stats()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.open = slices.DeleteFunc(m.open, func(other *Client) bool { return other == c })
	m.closed = m.closed.plus(last)
	if len(m.open) > 0 {
		return
	}
	delete(meters.of, set)
	for _, of := range clientMetrics {
		set.UnregisterMetric(of.name)
	}
}
