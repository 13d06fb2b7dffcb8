// Package stats has the fixed-size summaries in which a node records its recent load: the busiest
// keys ([TopKeys]) and latencies ([Histogram]). A [Sampler] selects the calls that go into them. The
// package is part of Quern's engine; programs do not import it.
//
// The zero values are ready to use. The types are not safe for concurrent use, except as noted.
package stats
