//go:build race

package e2e

// This constant reports whether the tests run with the race detector.
const raced = true
