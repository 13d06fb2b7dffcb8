package overload

import "github.com/VictoriaMetrics/metrics"

// Register adds the node's metrics to a set.
func (n *Node) Register(set *metrics.Set) {
	set.NewGauge("quern_shard_queued_calls", func() float64 { return float64(n.queued.Load()) })
	set.NewGauge("quern_shard_shed_calls_total", func() float64 { return float64(n.shed.Load()) })
	set.NewGauge("quern_shard_shedding", func() float64 {
		if n.Report() == nil {
			return 0
		}
		return 1
	})
}
