// Package timers finds the grains of a shard that are due.
//
// The timer table in the store is the only index of those grains, whether or not they are resident. In
// memory, a [Table] keeps a lower bound of the earliest due time. When that time has come, a sweep
// reads the start of the table, and fires each timer that is due. Firing does not remove a timer; the
// grain's turn does that. A timer may fire more than once, but it never fires early.
//
// A store may have to pass deleted timers in a scan; PostgreSQL does until it can vacuum them. A Table therefore
// also keeps a few spans of time outside of which there is no timer, and a sweep reads only those spans. All timers
// of a serving shard must be written with [Table.Put]. A new activation and [Table.Again] assume nothing.
//
// A sweep reads its first page at once. Further pages are the shard's backlog, which waits for its turn
// among the other shards; see [Backlog].
//
// The timeouts of waiting calls are not stored. [Deadlines] orders those in memory.
package timers
