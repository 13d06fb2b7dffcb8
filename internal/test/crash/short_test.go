//go:build !long

package crash

// long is true if the tests run at full length, as in "make test-long".
const long = false
