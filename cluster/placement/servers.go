package placement

import (
	"cmp"
	"slices"
)

// NextByServer is like [Record.Next], but also limits the number of database servers on which each
// active member has shards. The package comment gives the limit. servers[s] identifies the server
// of shard s, and servers is nil if they are unknown.
func (r *Record) NextByServer(members []Member, servers []int) *Record {
	ids := slices.Compact(slices.Sorted(slices.Values(servers)))
	if len(ids) <= 2 {
		return r.Next(members)
	}
	p := newPlan(r, members)
	if len(p.active) <= 1 {
		return r.Next(members)
	}
	columns := make([]int, len(servers))
	for shard, id := range servers {
		columns[shard], _ = slices.BinarySearch(ids, id)
	}
	p.unplaceDraining()
	p.measure()
	// A limit of len(ids) always succeeds. A lower limit that has failed may succeed from the new
	// assignment, and is tried again now, because otherwise the next call would change the record.
	least, met := (len(ids)+len(p.active)-1)/len(p.active)+1, len(ids)+1
	for limit := least; limit < met; {
		if t := p.count(columns, len(ids), limit); t.settle() {
			p.apply(t, columns)
			limit, met = least, limit
		} else {
			limit++
		}
	}
	return p.record(r)
}

// count returns the tally of the plan. Its rows are in the order of p.active, and columns holds
// the column of each shard's server.
func (p *plan) count(columns []int, servers, limit int) *tally {
	t := newTally(len(p.active), servers, limit)
	// The members with the most shards may keep one more than the others.
	byLoad := slices.Clone(p.active)
	slices.SortStableFunc(byLoad, func(a, b int32) int { return cmp.Compare(p.load[b], p.load[a]) })
	rows := p.rows()
	for rank, member := range byLoad {
		t.room[rows[member]] = p.low
		if rank < p.extra {
			t.room[rows[member]]++
		}
	}
	for shard, owner := range p.owners {
		switch {
		case owner == nobody:
			t.spare[columns[shard]]++
		case !p.cordoned[owner]:
			t.add(rows[owner], columns[shard], 1)
		}
	}
	t.had = slices.Clone(t.has)
	return t
}

// rows returns the index in p.active of each active member.
func (p *plan) rows() []int {
	rows := make([]int, len(p.names))
	for row, member := range p.active {
		rows[member] = row
	}
	return rows
}

// apply changes as few owners as possible to make the plan match a tally. It uses up the tally.
func (p *plan) apply(t *tally, columns []int) {
	rows := p.rows()
	for shard, owner := range p.owners {
		switch {
		case owner == nobody || p.cordoned[owner]:
		case t.placed(rows[owner], columns[shard]) > 0:
			t.add(rows[owner], columns[shard], -1)
		default:
			p.take(shard)
		}
	}
	next := make([]int, len(t.spare)) // for each server, the first row that may still need shards
	for shard, owner := range p.owners {
		if owner != nobody {
			continue
		}
		server := columns[shard]
		for t.placed(next[server], server) == 0 {
			next[server]++
		}
		t.add(next[server], server, -1)
		p.owners[shard] = p.active[next[server]]
		p.load[p.owners[shard]]++
	}
}
