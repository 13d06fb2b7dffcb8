//go:build long

package crash

// long is true if the tests run at full length.
const long = true
