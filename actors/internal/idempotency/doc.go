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
// A [Session] is the state of a grain of an internal kind, so the runtime loads, evicts, expires and commits it like any
// other state. A result is in the same commit as the state that its operation has changed. An operation therefore
// runs once, and every retry gets the first result as soon as that is durable. If a state cannot be encoded, the results
// that depend on it are removed from their sessions. Only the goroutine that runs the shard may use a Session.
//
// The design departs from the paper as follows:
//
//   - A session is between a client and one shard, rather than a lease between the client and the cluster. The shard
//     gives the session a random 128-bit ID, and makes the session durable before the client learns the ID. A session
//     without a record has therefore expired or was closed; such a session is never new.
//   - One record holds the session and its window, and each commit that changes the session rewrites it. The window
//     covers the 1,024 numbers above the settled ones, and holds up to 256 KiB of results, which may arrive in any
//     order. An operation that does not fit gets OVERLOADED.
//   - Operations that may wait have a second sequence of numbers, which the client settles out of order. Its window can
//     pass unsettled numbers, which the record then lists as stragglers. So one long wait neither blocks the later
//     ones, nor keeps their results in the record.
//   - A handler's refusal is stored only if another try of the operation exists; see needsNoResult in package actors.
//   - An operation that was not applied (OVERLOADED, HANDLER_FAILED and the like) has no result, and its number
//     stays free. SLOW is a result, because the client continues under another number, and a late copy of the call
//     must not be applied too.
//   - A number is not tied to a request. A different request under the same number gets the result of the first.
//   - A session has no lease to renew. It expires by the shard's clock, an hour after its last use, or after five minutes if
//     it was never used. Later operations are rejected with SESSION_EXPIRED, and are not applied.
//   - Reads carry no number.
//
// # Idempotency keys
//
// The result of a call with an idempotency key is a record beside its grain, which package actors writes and looks
// up (dedup.go). It is committed with the state, and counts until the retention has passed, even if its record stays longer.
// A result is in memory only while a call uses it or a commit writes it.
//
// The grain's [Filter] proves that most new keys are new, so that their writes run at once, within their batches. Any other
// call waits for its lookup. A filter that missed a stored key would apply a write twice, so it is never stored, moved or
// repaired: it is built from the store, gets the key of every later write, and is discarded with its grain.
//
// A scan of the grain's results builds the filter, deletes the expired results, and erases the others after a
// purge. [ResultReader] reads them a page at a time, and changes nothing in its own shard: each [ResultPage] says
// what to delete or erase. A result that belongs to a message is deleted only once that message is known to be
// gone. [ResultTimers] and [ScanPace] decide when the pages are read.
package idempotency
