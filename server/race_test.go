//go:build race

package server_test

// raced is true if the race detector is enabled. The detector's overhead distorts all
// memory measurements.
const raced = true
