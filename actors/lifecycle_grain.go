package actors

// This file has the events of a resident grain, and the questions about it; see lifecycle.go.

// evictable reports whether the grain is durable and unused. Unused means that no call is waiting
// for the grain. A session must also have been idle for sessionPinned.
func (g *grain) evictable(now int64) bool {
	if g.flags&(loading|dirty|committing|quarantined|busy) != 0 ||
		g.extra != nil && (g.extra.loadWaiters.n > 0 || g.extra.holds > 0 || g.extra.loadGuards || g.extra.loadInbox || len(g.extra.waiters) > 0 ||
			g.extra.inbox != nil && g.extra.inbox.inUse() || g.extra.collections.InUse()) {
		return false
	}
	if g.kind.pins {
		if p, ok := g.state.(Pinner); ok && p.Pinned() {
			return false
		}
	}
	ses := g.session()
	return ses == nil || !ses.IsOpen() || now-ses.Used >= sessionPinned
}

// tidy frees g.extra if it is empty.
func (g *grain) tidy() {
	if x := g.extra; x != nil && x.dedup == nil && x.guards == nil && x.inbox == nil && x.loadWaiters.n == 0 && x.holds == 0 &&
		!x.loadGuards && !x.loadInbox && len(x.waiters) == 0 && x.lost == nil && x.slow == nil && x.busyCalls.n == 0 && x.collections == nil {
		g.extra = nil
	}
}

// weight returns how much the grain counts toward the resident limit.
func (g *grain) weight() int {
	if ses := g.session(); ses != nil {
		return 1 + ses.Weight()
	}
	n := 1
	if t := g.guards(); t != nil {
		n += len(t.marks)
	}
	if ib := g.inbox(); ib != nil {
		n += ib.weight()
	}
	return n
}

// bytes estimates the memory of a grain. It counts the state and the messages by their encoded size.
func (g *grain) bytes() int {
	n := grainBytes + len(g.key) + g.size()
	if t := g.dedup(); t != nil {
		n += t.bytes()
	}
	if ib := g.inbox(); ib != nil {
		n += ib.memory()
	}
	if g.collections() != nil {
		n += collectionsBytes
	}
	return n
}
