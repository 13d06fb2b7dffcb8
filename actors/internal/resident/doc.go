// Package resident finds the grains that a shard has in memory, and limits their number and size.
// The shard chooses the grains to evict; see actors/residents.go.
//
// A [Table] is a hash table that can be prefetched. Unlike a Go map, it reaches an item's slot through one pointer,
// takes a hash that was computed earlier, and lets other goroutines look ahead. It uses linear probing without
// tombstones (Knuth, The Art of Computer Programming, section 6.4, algorithms L and R).
//
// A [Budget] divides the node's limits among the shards that it serves. Each shard may have an even share of the
// grains. The limit on bytes is more flexible, because one grain can be large: a shard may exceed its share for as
// long as the node has bytes to spare.
//
// Grains and cached entries share one budget. Either group may use the bytes that the other group
// leaves free, and may always claim half of the budget. Libraries may reserve up to a quarter of the
// limit, and the store's filters may borrow up to half. Work in progress takes up to half of the remainder. The budget of
// the two groups is then the rest.
package resident
