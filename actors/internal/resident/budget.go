package resident

import (
	"sync"
	"sync/atomic"
)

// Budget holds the limits and their shares. Its methods may be called concurrently, except for Init.
type Budget struct {
	limits  struct{ grains, bytes int64 }
	granule int64
	used    atomic.Int64 // the bytes of the resident grains of all shards

	// forGrains is the part of the budget that cached entries leave to grains. grainsEach and
	// bytesEach are the shares of one shard. All three fields are written under mu.
	forGrains, grainsEach, bytesEach atomic.Int64

	mu       sync.Mutex // protects the fields below
	served   int64      // the number of shards
	cached   int64      // the bytes of cached entries
	reserved int64      // see Reserve
	lent     int64      // see SetLent
	working  int64      // see SetWorking
}

// Init sets the limits, for a store with the given number of shards.
func (b *Budget) Init(grains int, bytes int64, shards int) {
	b.limits.grains = int64(grains)
	b.limits.bytes = bytes
	b.granule = bytes / int64(64*max(1, shards))
	b.divide()
}

// Granule returns the number of bytes by which a shard's total should change before the shard calls Use.
// Adding every change would make all shards write to one cache line.
func (b *Budget) Granule() int64 { return b.granule }

// Use adds to the bytes of the resident grains. The change may be negative.
func (b *Budget) Use(change int64) { b.used.Add(change) }

// Used returns the bytes of the resident grains, as far as the shards have reported them.
func (b *Budget) Used() int64 { return b.used.Load() }

// Serve adds delta to the number of shards that the node serves.
func (b *Budget) Serve(delta int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.served += delta
	b.divide()
}

// ShareWithCache records the current size of the cached entries, and returns the size that they
// may reach.
func (b *Budget) ShareWithCache(cached int64) (limit int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.cached = cached
	b.divide()
	shared := b.shared()
	return shared - min(b.used.Load(), shared/2)
}

// Reserve sets bytes aside until release is called. It returns nil if there is no room.
func (b *Budget) Reserve(bytes int64) (release func()) {
	if !b.reserve(bytes) {
		return nil
	}
	return func() { b.reserve(-bytes) }
}

func (b *Budget) reserve(change int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if change > b.limits.bytes/4-b.reserved {
		return false
	}
	b.reserved += change
	b.divide()
	return true
}

// SetLent records the bytes that the store has borrowed. It counts at most half of the limit.
func (b *Budget) SetLent(bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lent = min(bytes, b.limits.bytes/2)
	b.divide()
}

// SetWorking records the bytes of the work in progress.
func (b *Budget) SetWorking(bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.working = bytes
	b.divide()
}

// shared returns the bytes for the grains and the cached entries together.
func (b *Budget) shared() int64 {
	rest := b.limits.bytes - b.reserved - b.lent
	return rest - min(b.working, rest/2)
}

func (b *Budget) divide() {
	shards := max(1, b.served)
	shared := b.shared()
	bytes := shared - min(b.cached, shared/2)
	b.forGrains.Store(bytes)
	b.grainsEach.Store(max(1, b.limits.grains/shards))
	b.bytesEach.Store(comfortable(bytes) / shards)
}

// comfortable returns the size at which eviction begins. The rest of the limit is a reserve for
// grains that are in constant use.
func comfortable(limit int64) int64 { return limit - limit/8 }

// GrainsPerShard returns the number of grains that a shard may keep.
func (b *Budget) GrainsPerShard() int { return int(b.grainsEach.Load()) }

// LoadShare returns the size of the states that a shard may read at a time. The shares add up to the reserve.
func (b *Budget) LoadShare() int {
	const least, most = 64 << 10, 64 << 20
	return int(min(max(least, b.bytesEach.Load()/7), most))
}

// Excess returns how many bytes a shard should free, given how many it uses. The number may be
// negative. The second result reports whether the reserve is used up.
func (b *Budget) Excess(own int64) (bytes int64, urgent bool) {
	bytes = own - b.bytesEach.Load()
	if bytes <= 0 {
		return bytes, false
	}
	used := b.used.Load()
	limit := b.forGrains.Load()
	return min(bytes, used-comfortable(limit)), used > limit
}
