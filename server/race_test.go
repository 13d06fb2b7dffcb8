//go:build race

package server_test

// This constant is true if the race detector is enabled. The detector's overhead distorts all
// memory measurements.
const raced = true
