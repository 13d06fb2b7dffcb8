//go:build race

package routing_test

// raced is true if the race detector is enabled.
const raced = true
