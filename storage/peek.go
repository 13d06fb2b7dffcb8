package storage

import "context"

// Peeker is an [Isolator] that keeps records in memory, and can pass them on without a copy.
type Peeker interface {
	// Peek looks up the key From of each probe in the memory of the snapshot in ctx. It sets the probe's element of values to the
	// record's value, or to an empty slice if there is no record. The element is nil if only a read can tell, and always without a
	// snapshot of this store. The shards must be valid.
	//
	// The values never change, and the caller must not modify them. Each may keep a large block of memory alive.
	Peek(ctx context.Context, probes []Probe, values [][]byte)
}
