package actors

import (
	"sync"
	"sync/atomic"
)

// budget divides Config.ResidentLimit and Config.MemoryBudget among the shards that the node serves.
// Its methods may be called concurrently.
//
// Each shard may have an even share of the grains. The limit on bytes is more flexible, because one
// grain can be large: a shard may exceed its share for as long as the node has bytes to spare.
//
// Grains and cached entries share one budget. Either group may use the bytes that the other group
// leaves free, and may always claim half of the budget.
type budget struct {
	limits struct{ grains, bytes int64 }
	// granule is the number of bytes by which a shard's total must change before the shard updates
	// the field "used". Adding every change would make all shards write to one cache line.
	granule int64
	used    atomic.Int64 // the bytes of the resident grains of all shards

	// forGrains is the part of the budget that cached entries leave to grains. grainsEach and
	// bytesEach are the shares of one shard. All three fields are written under mu.
	forGrains, grainsEach, bytesEach atomic.Int64

	mu     sync.Mutex // protects the fields below
	served int64      // the number of shards
	cached int64      // the bytes of cached entries
}

func (b *budget) init(cfg *Config, shards int) {
	b.limits.grains, b.limits.bytes = int64(cfg.ResidentLimit), cfg.MemoryBudget
	b.granule = cfg.MemoryBudget / int64(64*max(1, shards))
	b.divide()
}

// serve adds delta to the number of shards that the node serves.
func (b *budget) serve(delta int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.served += delta
	b.divide()
}

// shareWithCache records the current size of the cached entries, and returns the size that they
// may reach.
func (b *budget) shareWithCache(cached int64) (limit int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.cached = cached
	b.divide()
	return b.limits.bytes - min(b.used.Load(), b.limits.bytes/2)
}

func (b *budget) divide() {
	shards, bytes := max(1, b.served), b.limits.bytes-min(b.cached, b.limits.bytes/2)
	b.forGrains.Store(bytes)
	b.grainsEach.Store(max(1, b.limits.grains/shards))
	b.bytesEach.Store(comfortable(bytes) / shards)
}

// comfortable returns the size at which eviction begins. The rest of the limit is a reserve for
// grains that are in constant use.
func comfortable(limit int64) int64 { return limit - limit/8 }

// grainsPerShard returns the number of grains that a shard may keep.
func (b *budget) grainsPerShard() int { return int(b.grainsEach.Load()) }

// excess returns how many bytes a shard should free, given how many it uses. The number may be
// negative. The second result reports whether the reserve is used up.
func (b *budget) excess(own int64) (bytes int64, urgent bool) {
	if bytes = own - b.bytesEach.Load(); bytes <= 0 {
		return bytes, false
	}
	used, limit := b.used.Load(), b.forGrains.Load()
	return min(bytes, used-comfortable(limit)), used > limit
}

// limitEntryCache divides the budget between the grains and the cached entries, according to their
// current sizes.
func (r *Runtime) limitEntryCache() {
	r.entries.cache.SetLimit(min(r.budget.shareWithCache(r.entries.cache.Used()), int64(r.cfg.EntryCacheBytes)))
}
