package actors

import "math/bits"

// residentBytes estimates the memory of a shard's resident grains. A grain is measured when it is
// loaded and when it is committed, so measuring adds no cost to a turn. The limit on a commit
// bounds a grain's growth between two measurements.
type residentBytes struct {
	total     int64
	published int64 // the part of total that has been added to the node's budget
	// lapped is the sweeper's tick at which the clock hand last started a new lap in order to free
	// memory.
	lapped uint64
}

const (
	// grainBytes is the memory that a grain occupies, not counting its key and its state; see
	// memory_test.go.
	grainBytes = 150
	// collectionsBytes is the memory of the heads of a few collections. The cache counts the
	// collections' entries.
	collectionsBytes = 600
)

// measure accounts for a change in the memory of a grain.
func (r *residents) measure(g *grain) {
	if g.is(dropped) {
		return
	}
	was := g.charged
	g.charged = shorten(g.bytes())
	r.bytes.total += g.charged.bytes() - was.bytes()
}

// shortSize is a number of bytes in a floating-point form that fits into the padding of a grain.
// It is exact below 2 KiB, and is at most 0.1 % too low above that.
type shortSize uint16

const shortSizeDigits = 11 // the remaining bits hold the exponent

func shorten(bytes int) shortSize {
	exponent := max(bits.Len(uint(bytes))-shortSizeDigits, 0)
	return shortSize(exponent<<shortSizeDigits | bytes>>exponent)
}

func (s shortSize) bytes() int64 { return int64(s&(1<<shortSizeDigits-1)) << (s >> shortSizeDigits) }

// publishBytes reports the shard's total to the node's budget, if that total has changed by at
// least granule bytes.
func (r *residents) publishBytes(granule int64) {
	s, b := r.shard, &r.bytes
	if change := b.total - b.published; change != 0 && max(change, -change) >= granule {
		s.rt.budget.Use(change)
		b.published = b.total
	}
	publishCount(&s.counts.bytes, b.total)
}

// trimBytes evicts grains if the node is short of memory and the shard has more than its share.
//
// A single large grain can exceed that share. Unless the budget is exhausted, the clock hand starts
// only one lap per tick of the sweeper. Without this limit, a large grain in constant use would be
// evicted and loaded again continually.
func (r *residents) trimBytes() (evicted int) {
	s, b := r.shard, &r.bytes
	r.publishBytes(s.rt.budget.Granule())
	excess, urgent := s.rt.budget.Excess(b.total)
	if excess <= 0 {
		return 0
	}
	target, tick := b.total-excess, s.rt.sweeper.ticks.Load()
	for n := min(64+2*int(excess/grainBytes), 2*len(r.ring)); n > 0 && b.total > target && len(r.ring) > 0; n-- {
		if r.hand >= len(r.ring) {
			if b.lapped == tick && !urgent {
				break
			}
			b.lapped = tick
		}
		evicted += r.visit(s.now(), true)
	}
	r.publishBytes(0)
	return evicted
}

// overBudget reports whether the shard should evict grains. Any goroutine may call it.
func (s *shard) overBudget() bool {
	excess, _ := s.rt.budget.Excess(s.counts.bytes.Load())
	return excess > 0 || s.counts.resident.Load() > int64(s.rt.budget.GrainsPerShard())
}
