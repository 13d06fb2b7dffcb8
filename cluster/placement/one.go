package placement

import "slices"

// NextOnOne is like [Record.Next], but gives all shards to one active member, except for those that cordoned
// members keep. That member is the named one if it is active, and otherwise the one that has the most shards.
func (r *Record) NextOnOne(members []Member, name string) *Record {
	p := newPlan(r, members)
	if len(p.active) == 0 {
		return p.record(r)
	}
	chosen := slices.MaxFunc(p.active, func(a, b int32) int { return p.load[a] - p.load[b] })
	if at := slices.IndexFunc(p.active, func(i int32) bool { return p.names[i] == name }); at >= 0 {
		chosen = p.active[at]
	}
	for shard, owner := range p.owners {
		if owner != nobody {
			if p.cordoned[owner] && !p.draining[owner] {
				continue
			}
			p.load[owner]--
		}
		p.owners[shard] = chosen
		p.load[chosen]++
	}
	return p.record(r)
}
