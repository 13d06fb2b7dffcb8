// Package idempotency recognizes a retried call and keeps its first result, under either the sequence number
// of a client session or an idempotency key.
//
// # Sessions
//
// [Session] holds the results that a shard keeps for one client, so that a retried
// operation gets its first result instead of running twice. It is part of Quern's engine;
// programs do not import it.
//
// A client numbers its operations, and the shard keeps the result of each number in a [Window]. A
// number is settled once the client has received its result and will not retry it. The client
// reports its settled numbers with later operations, and the shard then drops the result. These
// results are the completion records of RIFL (Lee, Park, Kejriwal, Matsushita and Ousterhout,
// "Implementing Linearizability at Large Scale and Low Latency", SOSP 2015).
//
// A [Session] is the state of a grain of an internal kind, so the runtime loads, evicts, expires
// and commits it like any other state. Only the goroutine that runs the shard may use a Session.
//
// # Idempotency keys
//
// [ResultReader] reads the stored results of a grain's idempotency keys, a page at a time.
//
// A page says which results are due for deletion, and what a purge leaves of the others. A result that belongs
// to a message is due only once that message is known to be gone. The reader changes nothing in its own shard.
// A grain's [ResultTimers] and its [ScanPace] say when its pages are read.
//
// # Filter
//
// [Filter] proves that most new idempotency keys are new, without a read of the store.
// The package is part of Quern's engine; programs do not import it.
package idempotency
