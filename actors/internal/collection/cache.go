package collection

import (
	"sync"
	"sync/atomic"
)

// Cache limits the memory that the pages of all shards use. Pages with changes that are not yet
// durable cannot be evicted, so they may push the cache over its limit. Its methods may be called
// concurrently.
type Cache struct {
	limit, used atomic.Int64 // in bytes
	misses      atomic.Uint64
	// snapshots counts the open snapshots of all shards, and preserved is the size of the previous
	// values that they keep.
	snapshots, preserved atomic.Int64

	mu   sync.Mutex
	hand *page // the next page to visit in the ring of all pages
}

// SetLimit sets the limit in bytes, and evicts pages until the cache is within the limit.
func (c *Cache) SetLimit(bytes int64) {
	c.limit.Store(bytes)
	c.trim()
}

// Used returns the size of the cached pages in bytes.
func (c *Cache) Used() int64 { return c.used.Load() }

// Misses returns how often a handler has read entries from the store.
func (c *Cache) Misses() uint64 { return c.misses.Load() }

// add puts a page just behind the clock hand. Like remove and recharge, it requires the mutex of
// the page's grain.
func (c *Cache) add(p *page) {
	c.recharge(p)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.hand == nil {
		c.hand = p
		p.prev = p
		p.next = p
		return
	}
	p.prev, p.next = c.hand.prev, c.hand
	p.prev.next, p.next.prev = p, p
}

func (c *Cache) remove(p *page) {
	c.used.Add(-int64(p.charged))
	p.charged = 0
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case p.next == p:
		c.hand = nil
	case c.hand == p:
		c.hand = p.next
	}
	p.prev.next, p.next.prev = p.next, p.prev
	p.prev, p.next = nil, nil
}

// recharge accounts for a change in the size of a page.
func (c *Cache) recharge(p *page) {
	if size := p.size(); size != p.charged {
		c.used.Add(int64(size - p.charged))
		p.charged = size
	}
}

// maxPinned is the number of unevictable pages that trim visits before it gives up.
const maxPinned = 32

// trim evicts pages until the cache is within its limit. The caller must not hold the mutex of a
// grain.
func (c *Cache) trim() {
	for pinned := 0; pinned < maxPinned && c.used.Load() > c.limit.Load(); {
		p := c.advance()
		if p == nil {
			return
		}
		if p.run.evict(p) {
			pinned++
		}
	}
}

// advance moves the hand, and returns the page that it has passed, or nil if the cache is empty.
func (c *Cache) advance() *page {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.hand
	if p != nil {
		c.hand = p.next
	}
	return p
}
