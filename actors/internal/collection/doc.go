// Package collection keeps the tables and feeds of grains: it caches their entries, isolates the changes of each
// turn, and produces the records that commits write. It treats keys and values as opaque bytes.
//
// # Pages
//
// A collection is cached in pages. A page holds all entries of one range of keys, so it also
// proves that the other keys in that range do not exist. The ranges between pages are gaps. One
// [Cache] evicts the pages of all shards by the clock algorithm.
//
// A miss scans the entries around its key. In a large table, most lookups instead read only their
// own key, into a page whose range is that key. A later scan replaces such pages.
//
// Every change goes into a page, which cannot be evicted until the change is durable. The store is
// therefore always up to date for the keys in a gap.
//
// # Transactions
//
// A handler works on a [Tx], which holds its changes in a private overlay. A turn that succeeds
// applies the overlay to the pages and to the [Shard]'s log, which the next commit writes. Undoing
// a turn costs nothing. If a commit fails, the runtime discards the whole [Grain].
//
// The Tx of a turn fails with kind.ErrMiss when it reaches a gap, or when the handler has read so
// many entries that continuing would delay the shard. A panic then unwinds the handler. The miss is checked when the
// handler returns, so a recover cannot hide it. The handler runs again off the shard, where it uses a
// fork, which is a Tx that reads missing entries from the store. While a writable fork is open,
// the runtime holds back the grain's other writes. A read-only fork holds nothing back, because it
// is a snapshot: each turn that changes an entry adds the previous value to the fork's overlay. The
// snapshot can therefore read pages and the store even after later turns have changed them.
//
// A fork can also fetch the keys that other turns have missed ([Miss]), so that those turns find
// them in the cache when they run again.
//
// # The sweep
//
// The stored keys of a collection's entries include a number, its generation. Clearing a collection only ends its
// generation, and trimming a feed only shortens its length. The same commit stores the range of keys that has
// become garbage. A [Sweep] deletes such a range in the background, one bounded batch per commit, but first waits
// for all forks that began before the range became garbage. The ranges are stored, so each activation continues
// where the previous one stopped.
//
// A feed with subscribers keeps the trimmed entries whose sequence numbers are at least
// record.Head.Needed. Only kind.Feed.Read returns such an entry. The entry becomes garbage when
// Needed moves past it.
//
// # Concurrency
//
// A [Shard] may be used only from its shard's turn. The mutex of a Grain guards its heads, its
// pages and the overlays of its forks. That mutex is never held during I/O or while the user's
// code runs, and is acquired before the mutex of the Cache.
//
// # Tests
//
// The tests that need a runtime are in grains/collection*_test.go.
package collection
