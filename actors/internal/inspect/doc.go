// Package inspect answers the questions that need only the stored records, and no turn.
//
// It lists keys and stuck messages, runs queries, exports and compares keys, reports the outcomes of calls,
// counts the versions of stored values, and checks a program's types against them. Package query reads and
// merges the pages of the shards. An [Inspector] validates each request, and first makes sure that the records
// include every write that has been acknowledged.
//
// The runtime embeds the Inspector, so the Inspector's methods are also those of the runtime.
//
// # Shapes
//
// [ShapeWriter] stores the shapes of a node's kinds, if the store lacks them.
//
// The type check leaves those records in the node's [inspect.Unrecorded]. A node can write only to its own shards,
// so the records join its first commit, in whichever shard that is.
package inspect
