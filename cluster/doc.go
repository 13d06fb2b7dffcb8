// Package cluster defines the types that record which node owns which shard. It is part of Quern's
// engine; programs do not import it. The package deals with keys, shards, nodes and epochs, but
// knows nothing about grains. Package internal/node connects this package to the runtime.
//
// A key belongs to the shard that its tag hashes to; see package keyspace. A shard belongs to one
// node at a time, under an epoch that increases with every acquisition. A standalone node owns all
// shards, because its store does not let a second node open it.
//
// The nodes of a cluster share an [Authority], which package consul implements. The authority
// stores the list of members, one lock per shard whose value contains the epoch, and the
// cluster-wide records. The interface has no policy and no clock. The interface's contract is the
// test suite in package clustertest, which both Consul and an in-memory fake must pass.
package cluster
