// Package idempotency recognizes a retried call and keeps its first result, under either the sequence number
// of a client session or an idempotency key.
//
// # Sessions
//
// A client numbers its operations within a [Session], and the shard keeps the result of each number in a [Window]. A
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
// The result of a call with an idempotency key is a record beside its grain, which package actors writes and looks
// up (dedup.go). The grain's [Filter] proves that most new keys are new, which saves that lookup.
//
// A scan of the grain's results builds the filter, deletes the expired results, and erases the others after a
// purge. [ResultReader] reads them a page at a time, and changes nothing in its own shard: each [ResultPage] says
// what to delete or erase. A result that belongs to a message is deleted only once that message is known to be
// gone. [ResultTimers] and [ScanPace] decide when the pages are read.
package idempotency
