//go:build !race

package server_test

// raced is true if the race detector is enabled.
const raced = false
