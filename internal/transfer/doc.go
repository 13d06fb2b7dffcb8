// Package transfer exports the keys of a cluster to a file, and imports them into another cluster.
// Package keyfile defines the format of the file.
//
// An import has two phases, each of which reads the whole file. [Importer.Compare] writes nothing,
// and must find every error that would stop [Importer.Write] halfway. If an import is interrupted,
// running both phases again completes it.
//
// The tests that need a node are in internal/command (import*_test.go, transfer*_test.go).
package transfer
