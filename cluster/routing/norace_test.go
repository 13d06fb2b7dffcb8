//go:build !race

package routing_test

// This constant is true if the race detector is enabled.
const raced = false
