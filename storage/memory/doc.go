// Package memory stores state in the memory of the process. It is part of Quern's engine; programs
// do not import it.
//
// Nothing survives the end of the process, and Info reports the store as not durable. The store is
// meant for tests, caches and rate limits.
//
// A store belongs to one process, and every write is checked against the shard's row under the
// shard's lock. In a cluster, each node has its own store, which holds a shard's state as of the
// last time that node owned the shard. [Store.Written] returns the epoch under which that state
// was written. A node that acquires a shard after another node has served that shard discards the
// stale state with [Store.Empty].
//
// When an owner hands a shard over, the next owner gets a copy. The old owner produces the copy in
// chunks with [Store.Copy] while commits continue, and the new owner collects the chunks with
// [Store.Receive]. The chunks have no effect until [Store.Install] is called with the id of the
// same move.
package memory
