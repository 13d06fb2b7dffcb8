package actors

// The state of a user-defined kind may have fields that are not stored. A change of those makes no grain dirty, and
// cannot be detected in general, because such a field may hold anything. So the grain's watchers read again after each
// turn that may write, and after the grain has left memory. Only a different reply is sent.

// mayChangeUnstored precedes a handler of a kind that has such fields. The reads that it causes follow the turn, so they
// also see the fields that a failure of the turn has reset.
func (r *residents) mayChangeUnstored(g *grain, c *call) {
	writes := !c.readOnly
	if c.runner != nil {
		writes = c.runner.cmd.Method.Write
	}
	if writes && g.kind.grains.Get(g.key) == g { // otherwise g is a copy; see transactions_steps.go
		r.markWritten(g)
	}
}

// adoptState gives a grain the copy of its state on which the steps of a transaction have run.
func (r *residents) adoptState(g *grain, state State) {
	g.state = state
	if g.kind.unstored {
		r.markWritten(g)
	}
}

// markWritten notes that the unstored fields of a grain may change in this turn.
func (r *residents) markWritten(g *grain) {
	if r.written == nil {
		r.written = make(map[*grain]struct{})
	}
	r.written[g] = struct{}{}
	r.shard.unstoredChanged(g)
}

// dropUnstored follows the eviction of a grain. A grain that was only read has lost nothing. If its
// watchers read it again, they would evict other watched grains in turn, without end.
func (r *residents) dropUnstored(g *grain) {
	if _, written := r.written[g]; written {
		delete(r.written, g)
		r.shard.unstoredChanged(g)
	}
}
