// Package states is the state database for stores that have their own log.
//
// Recent changes are kept in memory, in tails, and older data is kept in Pebble. A tail holds the
// latest value of each key that has changed since a checkpoint. The store adds each change to the
// active tail, where readers can see the change. Readers check the active tail, the frozen tail
// and Pebble, in that order, and never take a lock that is held during a sync.
//
// When the active tail is large enough, the store freezes that tail, together with the shards'
// rows and the current log position. A goroutine then performs a checkpoint. The goroutine writes
// the frozen tail into Pebble in batches, ordered by shard and key, with the rows and the position
// in the last batch. Once Pebble has flushed the batches, the goroutine drops the tail and
// notifies the store, which no longer needs its log up to that position. Pebble's own write-ahead
// log is disabled.
//
// Between checkpoints, scans that need no values and reads of global indexes find recently read keys in a cache; see keycache.go and
// global_stored.go. Snapshots find recently read records in another; see rowcache.go and peek.go. The reads of one call overlap if they
// wait for the disk; see ahead.go.
//
// # Global indexes
//
// Pebble sorts records by shard first, so a range of all shards takes a seek in each. A global index lists the keys with
// one prefix again, with the shard at the end (global.go). It is derived from the records in Pebble. No log and no View
// has it, and earlier releases ignore it.
//
// An opening adds the indexes that its options name. From then on, each checkpoint also writes the entries of its own keys,
// so an index is complete at once if Pebble has no record with its prefix. A crash can leave a part of a checkpoint, but the
// replayed tail then hides all those keys. Each tail sorts its own keys when they are first read (global_tail.go).
//
// If there are records already, readers search each shard until a build (global_build.go) has listed them. It lists a few
// at a time between checkpoints while the disk has room, and stores its position with them.
//
// An opening keeps the stored indexes only if they name the database's position, and if the previous opening has maintained
// them. Otherwise it deletes them. It also keeps those that its options do not name, because a tool opens a store without
// knowing the program. Their entries go with their records. After each start and then daily, the indexes are compared with the
// records (global_check.go).
//
// # Deleted data
//
// A deletion is a record too. It slows down the scans that pass it, and the old value keeps its space until a
// compaction merges the two. Checkpoints and most of Pebble's compactions follow only the bytes written, and
// deletions are small. A DB therefore measures both costs, and spends work in proportion to them.
//
// Time (gaps.go): each scan counts the deleted keys that it passes. Once those in the active tail have cost as much
// as a checkpoint, or sooner if the tail is quiet, the DB asks the store for a checkpoint. A run of dead entries in
// Pebble is a gap. The DB bridges a reported gap with a range deletion, which later scans cross with one seek.
//
// Space (garbage.go): a sample of each tail's keys is looked up in Pebble, to estimate the bytes that the tail
// deletes. The sum is stored with each checkpoint. When it reaches a fifth of the tables, the DB asks for a
// checkpoint, compares each range's live records with the size of its tables, and compacts the ranges that differ.
// An estimate that is too high therefore costs reads, but rewrites nothing.
//
// # Damage
//
// A scrub (scrub.go) slowly reads the store's whole directory after each start and then daily, and [DB.Verify]
// does so at once. Both record damage as a read does, and [DB.Damage] returns it until the file is gone or passes a
// check. Whatever memory still has is written again instead: Pebble's MANIFEST and small files (catalog.go), and
// each [Part] that the store can repair. A checkpoint reads its tables back before the tail is dropped.
//
// # Failure modes
//
//   - A flush or compaction fails: Pebble retries the operation, at most every 50 ms. [DB.Room]
//     reports the error. A compaction that does not fit on the disk rests for longer; see cramped.go.
//   - A write to Pebble's MANIFEST, markers or directory fails, which would make Pebble end
//     the process: the fence is raised, and the failure is then hidden from Pebble. See
//     pebbleFS.
//   - Pebble detects an internal inconsistency and calls Fatalf: the calling goroutine exits,
//     and the memory and the other goroutines of that Pebble instance are leaked.
//   - A table is corrupt: reads that need the table fail, and other reads succeed.
//
// After a failed write to the MANIFEST, markers or directory, and after a call to Fatalf,
// Options.Failed is called, and the store opens a new DB to replace the failed DB.
//
// # Tests
//
// Most tests need a store, and are in storage/embedded and storage/replicated.
package states
