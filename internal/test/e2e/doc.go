// Package e2e tests and benchmarks whole nodes and clusters inside the test process. Most tests
// use only the public API. Many tests make each call over every transport: in process, through a
// client, and over HTTP. The benchmarks need the build tag system.
package e2e
