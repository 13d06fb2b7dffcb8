package indexing

// A release without indexes creates grains without entries, and leaves the markers alone. A cluster
// rejects such a node, but nothing stops it from opening the store on its own. A standalone node therefore
// writes each of its epochs into the markers. If it later finds a higher epoch in the store, another
// program has owned the shard, and a pass adds any missing entries. The indexes stay in use meanwhile,
// because a restore or a crash during the start has the same effect. A cluster's markers have no epoch, so
// between two runs of a cluster such a program goes unnoticed, and only a migration adds the entries.

// SetFoundEpochs gives a standalone node the epochs that its shards had before this process served them. It must
// be called before any shard is served.
func (n *Node) SetFoundEpochs(found []uint64) { n.foundEpochs = found }

// mayLackEntries reports whether another program may have written to the shard since it stored a marker.
// A cluster cannot tell for a marker that a standalone node has stored.
func (p *Passes) mayLackEntries(m *marker) bool {
	found := p.node.foundEpochs
	switch {
	case len(m.GetIndexes()) == 0:
		return false
	case found == nil:
		return m.GetEpoch() != 0
	default:
		return m.GetEpoch() < found[p.shard.ID()]
	}
}

// updateEpoch makes the next commit store the marker if its epoch is out of date.
func (p *Passes) updateEpoch(m *marker) {
	epoch := uint64(0)
	if p.node.foundEpochs != nil && len(m.GetIndexes()) > 0 {
		epoch = p.shard.Epoch()
	}
	if m.GetEpoch() != epoch {
		m.Epoch = epoch
		m.unstored = true
	}
}
