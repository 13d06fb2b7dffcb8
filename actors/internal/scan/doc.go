// Package scan lists, exports and compares keys by reading the records of all shards. It is part
// of Quern's engine; programs do not import it.
//
// It runs no turns and loads no grains, so it works on any node, regardless of which nodes own
// the shards. It sees only what has been committed; the caller must flush first if the store
// can lag behind acknowledged writes.
//
// # Pages
//
// Keys are spread over the shards by a hash. To build a page, a [Scanner] reads from every shard a
// few records that follow the previous page, and merges them in key order. The page ends as soon
// as the merge has used up the records of a shard that has more, because later keys could be
// missing.
//
// # Consistency of an export
//
// An export also finds keys that have kept results, fencing tokens or messages but no state. The
// store has no snapshots, so the export reads a key's results and messages twice, before and after
// it reads the state. It repeats this until both reads agree.
//
// A message in transit is exported with its recipient. It is taken from the outbox of the sender's
// shard, unless the recipient's shard has already accepted it. The highest accepted message number
// is also read both before and after the state. Each message that was in transit when the export
// began therefore appears exactly once, either as a waiting message or through its effect on the
// state. A message that is sent or becomes due between two pages can appear in both or in neither,
// unless the grains are paused.
package scan
