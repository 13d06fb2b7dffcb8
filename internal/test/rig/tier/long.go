//go:build long

package tier

// Long reports whether the tests were built with the tag long.
const Long = true
