//go:build !race

package server_test

// This constant is true if the race detector is enabled.
const raced = false
