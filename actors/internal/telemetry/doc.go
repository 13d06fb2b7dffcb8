// Package telemetry measures a node's handlers and load, for its metrics and for "quern top".
//
// The shards count and time the runs of user-defined handlers, and a [Series] sums them up for the metrics.
//
// The load is measured by sampling. Each call draws a pseudorandom number, by which a [Sampler] selects a few calls
// to represent all others. Sampling therefore costs each call one addition and one comparison, and costs the node
// about samplesPerSecond samples per second, regardless of its load.
//
// The [Recorder] adds the samples to summaries of a fixed size, and keeps the recent totals. [TopKeys] summarizes
// the busiest keys, and [Histogram] the latencies. Their zero values are ready to use, and they are not safe for
// concurrent use, except as noted.
//
// The reports are tested through a runtime, in actors/activity_test.go and internal/node.
package telemetry
