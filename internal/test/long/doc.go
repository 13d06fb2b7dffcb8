// Package long holds tests that take minutes or need large tools. These tests are built only with
// the tag long. They run one at a time, because several measure the process's memory.
package long
