// Package pgproc runs a private PostgreSQL server, for tests and benchmarks that need to kill,
// restart or fill a real one. Each server has its own temporary directory, and by default listens
// only on a Unix socket in that directory. A server never runs as root.
package pgproc
