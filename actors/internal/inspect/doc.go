// Package inspect answers the questions that need only the stored records, and no turn.
//
// It lists keys and stuck messages, runs queries, exports and compares keys, reports the outcomes of calls,
// counts the versions of stored values, and checks a program's types against them. Package query reads and
// merges the pages of the shards. An [Inspector] validates each request, and first makes sure that the records
// include every write that has been acknowledged.
//
// The runtime embeds the Inspector, and so has all its methods.
//
// The type check also finds the shapes (descriptions of a kind's types) that the store lacks, and leaves them in
// [Unrecorded]. A node can write only to its own shards, so a [ShapeWriter] adds them to the node's first commit,
// in whichever shard that is.
//
// Most tests of this package need a runtime that writes the records. They are in internal/test/data, internal/node
// and grains.
package inspect
