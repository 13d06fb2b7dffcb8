package storage

// LineageKey is the one-byte key of the only record that means something to a store. The runtime may
// keep a random value there, which tells it that the shard has lost no commit since the value was read.
// A store that continues after losing commits must first delete this record from the affected shards.
const LineageKey = 'r'
