// Package long holds tests that take minutes or need large tools. These tests are built only with
// the tag long, and "make test-long" runs them. A test that has a short version runs that version
// with the regular tests.
package long
