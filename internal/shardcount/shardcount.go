// Package shardcount has the default numbers of shards, on which the stores and the cluster must agree.
package shardcount

const (
	// Durable is the default for a durable store. With fewer shards, each commit has fewer records of sessions,
	// and visits fewer shards.
	Durable = 64
	// Memory is the default for a memory store that serves network clients.
	Memory = 256
	// LocalMemory is the default for any other memory store. A shard runs on one processor at a time, and with
	// fewer shards each batch holds more operations.
	LocalMemory = 64
)
