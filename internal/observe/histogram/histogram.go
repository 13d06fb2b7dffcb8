// Package histogram creates the histograms for a node's metrics. All histograms of one unit have
// the same buckets, which are cumulative and labeled with le, as Prometheus's histogram_quantile
// requires.
package histogram

import "github.com/VictoriaMetrics/metrics"

// seconds holds the bucket bounds for durations. The bounds range from the time of one in-memory
// call to the longest time that a client waits.
var seconds = []float64{
	50e-6, 100e-6, 200e-6, 500e-6,
	0.001, 0.002, 0.005, 0.01, 0.02, 0.05,
	0.1, 0.2, 0.5, 1, 2, 5, 10,
}

// shards holds the bucket bounds for numbers of shards.
var shards = []float64{1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024}

// Seconds returns the duration histogram with the given name, and creates the histogram if the
// metrics set does not have it yet. The name may include labels.
func Seconds(set *metrics.Set, name string) *metrics.PrometheusHistogram {
	return set.GetOrCreatePrometheusHistogramExt(name, seconds)
}

// Shards is like Seconds for numbers of shards.
func Shards(set *metrics.Set, name string) *metrics.PrometheusHistogram {
	return set.GetOrCreatePrometheusHistogramExt(name, shards)
}
