package states

import (
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/storage/internal/files"
)

const (
	minTail = 1 << 20
	maxTail = 32 << 20
	// restingMemTables is the number of memtables between checkpoints: the current one, and one that
	// Pebble keeps for reuse.
	restingMemTables = 2
)

// DefaultTail returns the default size at which a tail is frozen. The size is 32 MiB, but at most
// 1/64 of the memory that this process may use, because tails can take four times that size in the
// worst case. It is also at most 1/64 of the disk that holds dir, so that checkpoints and recoveries
// fit into the reserve of free space.
func DefaultTail(fs vfs.FS, dir string) int64 {
	return min(tailFor(machine.FindMemory().Bytes), max(files.DefaultReserve(fs, dir)/8, minTail))
}

// baseBytes returns the size of Pebble's base level. One compaction may rewrite that whole level, so it must
// fit into the reserve of free space too.
func (o *Options) baseBytes() int64 { return max(files.DefaultReserve(o.FS, o.Dir)/4, 2*minTail) }

// tailFor returns the default tail size for the given amount of memory. The argument is 0 if the
// amount is unknown.
func tailFor(memory uint64) int64 {
	const share = 64
	if memory == 0 {
		return maxTail
	}
	return int64(min(max(memory/share, minTail), maxTail))
}

// DefaultCache returns the default size of the block cache, which is four default tails, but at
// least 1/32 of the memory. A lookup costs one disk read as long as the indexes and filters of the
// tables fit into the cache.
func DefaultCache() int64 { return cacheFor(machine.FindMemory().Bytes) }

func cacheFor(memory uint64) int64 { return max(4*tailFor(memory), int64(memory/32)) }

// rowBytes returns the size of the cache of rows. A block cache of more than four tails shows that memory is plentiful. The rows then
// get a quarter as much, but at most eight tails, because each checkpoint drops them.
func (o *Options) rowBytes() int64 {
	return min(max(o.CacheBytes/4, o.ReadCacheBytes), 8*o.ReadCacheBytes)
}

// memTableBytes returns the size of one memtable. Memtables only pass a frozen tail on to the disk,
// so they are kept small in relation to the cache.
func (o *Options) memTableBytes() int64 {
	return min(memTableChunks*int64(o.chunkBytes()), max(o.CacheBytes/8, 4*checkpointBatch))
}

// pebbleBytes returns the memory for the block cache and the memtables together. Pebble subtracts
// its memtables from the size of its cache [source: db.go, newMemTable].
func (o *Options) pebbleBytes() int64 { return o.CacheBytes + restingMemTables*o.memTableBytes() }

// Footprint returns the most memory that a database with the default sizes keeps in use, in a process
// that may use the given amount. It omits what the filters borrow; see filters.go.
func Footprint(memory uint64) int64 {
	o := Options{TailBytes: tailFor(memory), CacheBytes: cacheFor(memory), ReadCacheBytes: tailFor(memory)}
	return 3*o.TailBytes + o.rowBytes() + o.pebbleBytes() // the rows use the memory of the fourth tail
}
