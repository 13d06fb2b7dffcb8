// Package overload divides a node's processors among calls, messages and tasks, and sheds the calls that would be
// answered too late.
//
// # Costly kinds
//
// The limits on the numbers of calls also bound their waiting time, as long as handlers take microseconds.
// A kind is costly while its handlers take 100 µs on average; see cost.go. Only the calls and messages of
// costly kinds pass through this package, so other calls pay for one atomic load. The time of a slow handler
// counts only while the processors are busy.
//
// # One queue
//
// If every shard ran such handlers as they came, the backlog would be in the Go scheduler and in the
// buffers of sockets. Nobody could tell how long a call had waited there, and commits, leases and
// replication would wait just as long. So the calls wait in a [Queue] of their shard, which stays free for
// everything else. The [Scheduler] lets the shards run about a millisecond of handlers each, in rotation,
// and only as fast as processors become free. Calls, messages and tasks get equal shares of the time.
//
// # Shedding
//
// A queued call is dropped if its caller has gone or its deadline has passed. Nothing else is shed until
// calls have kept getting lost in that way, so a burst that fits its callers' deadlines is served in full.
//
// Once calls have kept getting lost for about 300 ms, the node is overloaded. A first-in, first-out queue would then
// serve each call just as its caller gives up. So a call is shed when it has used half of its time, or has only a
// second left, whichever is later. The time of a call without a deadline is the time after which other such
// callers have left within the last ten seconds; see policy.go.
//
// A waiting call costs memory, and over HTTP a connection. So a queue that has just shed a call refuses similar
// calls as they arrive, for as long as it has enough others to keep the processors busy.
//
// Only the time in the queue counts, not a wait for a commit, a load, a lock or a hold. Messages and tasks
// are never shed. For a transaction that borrows shards, the wait for those and their grains counts too; see backlog.go.
package overload
