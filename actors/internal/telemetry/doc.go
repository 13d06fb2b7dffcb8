// Package telemetry measures a node's handlers and load, for its metrics and for "quern top".
//
// # Handlers
//
// [Series] sums up and reports the runs of user-defined handlers, which the shards count and time.
// The package is part of Quern's engine; programs do not import it.
//
// # Summaries
//
// The package has the fixed-size summaries in which a node records its recent load: the busiest
// keys ([TopKeys]) and latencies ([Histogram]). A [Sampler] selects the calls that go into them. The
// package is part of Quern's engine; programs do not import it.
//
// The zero values are ready to use. The types are not safe for concurrent use, except as noted.
//
// # Activity
//
// [Recorder] sums up the samples of a node's load, and keeps their history.
//
// A node measures its load by sampling. Each call draws a pseudorandom number, and a few calls are
// selected by that number. Only the selected calls are measured, and they represent all other
// calls. Sampling therefore costs each call one addition and one comparison, and costs the node
// about samplesPerSecond samples per second, regardless of the node's load.
package telemetry
