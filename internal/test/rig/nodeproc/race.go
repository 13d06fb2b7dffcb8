//go:build race

package nodeproc

// This constant reports whether this binary was built with the race detector.
const raced = true
