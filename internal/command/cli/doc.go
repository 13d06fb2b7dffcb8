// Package cli holds the code that Quern's command-line programs share. It parses values, cleans up
// environment variables, and defines usage errors.
package cli
