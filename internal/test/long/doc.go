// Package long holds tests that take minutes or need large tools. These tests are built only with
// the tag long, and "make test-long" runs each of them alone.
package long
