package controller

import (
	"slices"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/wake"
)

// A focus tells the watch on the table what the loop is waiting for. It is immutable.
type focus struct {
	// wait is how long a read may wait for a change.
	wait time.Duration
	// shards lists the locks that an excerpt must include, in ascending order. If there are more
	// than cluster.MaxExcerpt, the whole table must be read.
	shards []uint32
	// partial is set if the list omits locks that are expected to change, because they do not all
	// fit in an excerpt.
	partial bool
	// urgent is set if a change must be read without a pause.
	urgent bool
}

// within reports whether all shards of the focus are in the given sorted list.
func (f *focus) within(shards []uint32) bool {
	return !slices.ContainsFunc(f.shards, func(shard uint32) bool {
		_, found := slices.BinarySearch(shards, shard)
		return !found
	})
}

// rereadTable makes the watch look at the table immediately, without an index.
func (c *core) rereadTable() { wake.Signal(c.ctl.rereadTableNow) }

// setFocus updates the focus, and interrupts the watch if the loop now needs more from it. While
// the lease machine is waiting for a free lock, the machine needs two reads per lock-delay.
func (c *core) setFocus() {
	f := &focus{wait: maxWait, urgent: true}
	if c.anyUnserved() {
		f.wait = c.delay() * 2 / 5
	}
	if c.ctl.large() {
		awaited, unsettled := c.unsettledShards()
		// Without a leader, no node awaits the free locks yet, but their waits must already start.
		f.shards = unsettled
		if len(unsettled) > cluster.MaxExcerpt && c.table.Leader != "" {
			f.shards, f.partial = awaited, true
		}
		f.urgent = len(awaited) > 0 || c.placement.leader || c.status.requested == cluster.Draining
	}
	was := c.ctl.focus.Swap(f)
	if f.wait < was.wait || (f.urgent && !was.urgent) || (f.partial && !was.partial) || !f.within(was.shards) {
		c.rereadTable()
	}
	if c.tableApplied {
		c.tableApplied = false
		wake.Signal(c.ctl.focusUpdated)
	}
}

// awaits reports whether this node wants a shard that it does not serve under a lease.
func (c *core) awaits(shard int) bool {
	return c.want[shard] && (c.serving[shard] == 0 || c.confirmed[shard])
}

// anyUnserved reports whether any shard's lock is free, or this node awaits a shard.
func (c *core) anyUnserved() bool {
	if len(c.table.Locks) < len(c.want) {
		return true
	}
	for i := range c.table.Locks {
		if c.table.Locks[i].Holder == "" {
			return true
		}
	}
	for shard := range c.want {
		if c.awaits(shard) {
			return true
		}
	}
	return false
}

// unsettledShards returns the shards that this node awaits, and all shards whose locks are expected
// to change, which include the awaited ones. A lock is settled if it was last seen held by the
// member to which the shard is assigned, and that member's health check is passing.
func (c *core) unsettledShards() (awaited, unsettled []uint32) {
	for i := range c.want {
		shard := uint32(i)
		l, _ := c.table.Lock(shard)
		owner, passing := c.passing[l.Value.Owner]
		switch {
		case c.awaits(i):
			awaited, unsettled = append(awaited, shard), append(unsettled, shard)
		case l.Holder == "" || !passing || owner != c.placement.known.Node(shard):
			unsettled = append(unsettled, shard)
		}
	}
	return awaited, unsettled
}
