// Package smallregistry makes a runtime cheaper to start, for the tests that import it.
//
// Proto.Actor's registry has 1,024 buckets of 32 maps each. Allocating them takes a third of the CPU time of
// tests that start hundreds of runtimes. Calls do not pass through the registry, so one map per bucket is enough.
// The number is a global variable of a library that programs may use too, so the product leaves it alone.
package smallregistry

import cmap "github.com/orcaman/concurrent-map"

//nolint:gochecknoinits // The number must not change once a map exists.
func init() { cmap.SHARD_COUNT = 1 }
