//go:build !race

package nodeproc

// raced reports whether this binary was built with the race detector.
const raced = false
