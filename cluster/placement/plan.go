package placement

import (
	"cmp"
	"slices"
)

// Member is a node that the cluster's authority lists as present.
type Member struct {
	// Name is the node's name, which stays the same across restarts. Members without a name are
	// ignored. If several members have the same name, the most restrictive state applies.
	Name string
	// Cordoned means that the member keeps its shards and gets no new ones.
	Cordoned bool
	// Draining means that the member gives up its shards.
	Draining bool
}

// Next returns the record for the given members, which may be in any order. It returns r itself if
// nothing changes, and otherwise a record with the next version. A call takes about 20 ms for
// 1,000 members and 4,096 shards.
func (r *Record) Next(members []Member) *Record {
	p := newPlan(r, members)
	if len(p.active) > 0 {
		p.unplaceDraining()
		p.measure()
		p.ring = newRing(p.names, p.withRoom())
		p.shed()
		p.place()
	}
	return p.record(r)
}

// plan is the working state from which Next builds the next record.
type plan struct {
	// names holds the members' names in ascending order. A member is identified by its index in
	// names.
	names    []string
	cordoned []bool
	draining []bool
	// active lists the members that are neither cordoned nor draining.
	active []int32
	// owners holds the member that owns each shard, or the constant nobody.
	owners []int32
	// load is the number of shards of each member.
	load []int
	// In a balanced assignment, every active member has at least p.low shards. p.extra is the
	// number of active members that have one shard more.
	low, extra int
	// above counts the active members with more than p.low shards.
	above int
	// ring contains the active members that had room at the start.
	ring ring
}

func newPlan(r *Record, members []Member) *plan {
	members = slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.Name == "" })
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	p := &plan{owners: make([]int32, len(r.owners))}
	for _, m := range members {
		last := len(p.names) - 1
		if last < 0 || p.names[last] != m.Name {
			p.names = append(p.names, m.Name)
			p.cordoned = append(p.cordoned, false)
			p.draining = append(p.draining, false)
			last++
		}
		p.cordoned[last] = p.cordoned[last] || m.Cordoned
		p.draining[last] = p.draining[last] || m.Draining
	}
	for i := range int32(len(p.names)) {
		if !p.cordoned[i] && !p.draining[i] {
			p.active = append(p.active, i)
		}
	}
	p.adopt(r)
	return p
}

// adopt copies the assignments from r for the nodes that are still members.
func (p *plan) adopt(r *Record) {
	members := make([]int32, len(r.nodes))
	for i, name := range r.nodes {
		at, found := slices.BinarySearch(p.names, name)
		members[i] = int32(at)
		if !found {
			members[i] = nobody
		}
	}
	p.load = make([]int, len(p.names))
	for shard, owner := range r.owners {
		if owner != nobody {
			owner = members[owner]
		}
		p.owners[shard] = owner
		if owner != nobody {
			p.load[owner]++
		}
	}
}

func (p *plan) unplaceDraining() {
	for shard, owner := range p.owners {
		if owner != nobody && p.draining[owner] {
			p.take(shard)
		}
	}
}

// measure computes the balanced load per active member. It leaves out the shards that cordoned
// members keep.
func (p *plan) measure() {
	open := len(p.owners)
	for i, cordoned := range p.cordoned {
		if cordoned {
			open -= p.load[i]
		}
	}
	p.low, p.extra = open/len(p.active), open%len(p.active)
	p.above = 0
	for _, i := range p.active {
		if p.load[i] > p.low {
			p.above++
		}
	}
}

// room reports whether an active member may get another shard.
func (p *plan) room(member int32) bool {
	load := p.load[member]
	return load < p.low || (load == p.low && p.above < p.extra)
}

func (p *plan) withRoom() []int32 {
	var members []int32
	for _, i := range p.active {
		if p.room(i) {
			members = append(members, i)
		}
	}
	return members
}

// mustShed reports whether a member has more shards than a balanced assignment allows.
func (p *plan) mustShed(member int32) bool {
	if p.cordoned[member] {
		return false
	}
	load := p.load[member]
	return load > p.low+1 || (load == p.low+1 && p.above > p.extra)
}

// shed takes the excess shards from overloaded members. It starts with the shards that gain the
// most by moving: on the ring, such shards are far from their current owner and close to a member
// with room. One pass is enough, because the conditions in mustShed can only change from true to
// false, and the loop visits every shard of each overloaded member.
func (p *plan) shed() {
	type candidate struct {
		shard int
		gain  int64
	}
	var candidates []candidate
	for shard, owner := range p.owners {
		if owner == nobody || !p.mustShed(owner) {
			continue
		}
		at := shardPoint(shard)
		here, there := distance(p.names[owner], at), p.ring.nearest(at)
		candidates = append(candidates, candidate{shard, int64(here/2) - int64(there/2)})
	}
	slices.SortStableFunc(candidates, func(a, b candidate) int { return cmp.Compare(b.gain, a.gain) })
	for _, c := range candidates {
		if p.mustShed(p.owners[c.shard]) {
			p.take(c.shard)
		}
	}
}

// take removes a shard from its owner.
func (p *plan) take(shard int) {
	owner := p.owners[shard]
	p.owners[shard] = nobody
	p.load[owner]--
	if p.load[owner] == p.low {
		p.above--
	}
}

// place assigns each shard without an owner to the next member on the ring that has room. Such a
// member always exists, because the balanced loads add up to the number of shards.
func (p *plan) place() {
	for shard, owner := range p.owners {
		if owner != nobody {
			continue
		}
		member := p.ring.first(shardPoint(shard), p.room)
		p.owners[shard] = member
		p.load[member]++
		if p.load[member] == p.low+1 {
			p.above++
		}
	}
}

// record returns the plan as a record, or r if the assignment is unchanged.
func (p *plan) record(r *Record) *Record {
	next := &Record{version: r.version + 1, owners: make([]int32, len(p.owners))}
	positions := make([]int32, len(p.names))
	for i, load := range p.load {
		positions[i] = nobody
		if load > 0 {
			positions[i] = int32(len(next.nodes))
			next.nodes = append(next.nodes, p.names[i])
		}
	}
	for shard, owner := range p.owners {
		next.owners[shard] = nobody
		if owner != nobody {
			next.owners[shard] = positions[owner]
		}
	}
	if slices.Equal(next.nodes, r.nodes) && slices.Equal(next.owners, r.owners) {
		return r
	}
	return next
}
