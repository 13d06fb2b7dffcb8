package placement

import (
	"cmp"
	"math"
	"slices"
)

// The costs by which a tally chooses between chains. Using one more server is cheaper than moving
// one more shard.
const (
	serverCost = 1
	moveCost   = 2
	unreached  = math.MaxInt
)

// anyServer stands for all servers, or for none in particular.
const anyServer = -1

// A tally counts how many shards each active member has on each server. Shards on the same server
// are interchangeable, so the counts are all that the search for a placement needs.
//
// Filling the members is a transportation problem, which the tally solves with successive shortest
// paths (Ahuja, Magnanti and Orlin, Network Flows, chapter 9). The limit on servers makes the
// problem hard, so the result has few moves, but not always the fewest.
type tally struct {
	limit int // the most servers on which a member may have shards
	// has holds the counts, with a row for each member and a column for each server. had holds the
	// counts of the previous record.
	has, had []int
	spare    []int // for each server, the number of shards without an owner
	room     []int // for each member, the number of shards that it lacks; negative if it has too many
	used     []int // for each member, the number of servers on which it has shards
}

func newTally(members, servers, limit int) *tally {
	return &tally{limit: limit, has: make([]int, members*servers), spare: make([]int, servers), room: make([]int, members), used: make([]int, members)}
}

func (t *tally) clone() *tally {
	return &tally{t.limit, slices.Clone(t.has), t.had, slices.Clone(t.spare), slices.Clone(t.room), slices.Clone(t.used)}
}

// placed returns the number of shards that a member has on a server.
func (t *tally) placed(member, server int) int { return t.has[member*len(t.spare)+server] }

// gained returns how many of those shards the member did not have in the previous record.
func (t *tally) gained(member, server int) int {
	return max(0, t.placed(member, server)-t.had[member*len(t.spare)+server])
}

// add gives a member n more shards on a server. n may be negative.
func (t *tally) add(member, server, n int) {
	count := &t.has[member*len(t.spare)+server]
	t.used[member] += min(*count+n, 1) - min(*count, 1)
	t.room[member] -= n
	*count += n
}

// drop takes away all shards that a member has on a server.
func (t *tally) drop(member, server int) {
	t.spare[server] += t.placed(member, server)
	t.add(member, server, -t.placed(member, server))
}

// settle gives every member its number of shards, within the limit on servers, and reports whether
// it has succeeded. It changes nothing if the tally already has these properties.
func (t *tally) settle() bool {
	for member := range t.used {
		for t.used[member] > t.limit {
			t.drop(member, t.leastUsed(member))
		}
	}
	// Each iteration either leaves less room to fill, or leaves as much and reduces the sum of t.used.
	for slices.Max(t.room) > 0 {
		if s := t.search(anyServer); s.found() {
			t.shift(s)
		} else if !t.vacate(s) {
			return false
		}
	}
	return true
}

// leastUsed returns the server on which a member has the fewest shards, but at least one. In a tie,
// it prefers the server with the fewest spare shards, so that not all members choose the same one.
func (t *tally) leastUsed(member int) int {
	best := anyServer
	for server := range t.spare {
		n := t.placed(member, server)
		if n > 0 && (best == anyServer || cmp.Or(n-t.placed(member, best), t.spare[server]-t.spare[best]) < 0) {
			best = server
		}
	}
	return best
}

// A search finds the cheapest chain from a shard that needs an owner to a member with room. Each
// member along the chain takes a shard on one server, and passes on a shard on another.
type search struct {
	members, servers []link
	end              int // the member with room, or nobody
}

// A link is the cheapest known way to reach a member or a server. A member is reached from a
// server. A server is reached from a member, or from nobody if it has spare shards.
type link struct{ cost, from int }

func (s *search) found() bool { return s.end != nobody }

// search runs Dijkstra's algorithm. With anyServer, a chain starts at any spare or excess shard.
// Otherwise it starts at a spare shard of the given server, and adds no server to any member.
func (t *tally) search(only int) *search {
	none := []link{{unreached, nobody}}
	s := &search{members: slices.Repeat(none, len(t.room)), servers: slices.Repeat(none, len(t.spare)), end: nobody}
	for server, n := range t.spare {
		if n > 0 && (only == anyServer || only == server) {
			s.servers[server].cost = 0
		}
	}
	for member, room := range t.room {
		if room < 0 && only == anyServer {
			t.reach(s, member, link{0, anyServer})
		}
	}
	visited := make([]bool, len(t.spare))
	for {
		server := t.nearest(s, visited)
		if server == anyServer || (s.found() && s.members[s.end].cost <= s.servers[server].cost) {
			return s
		}
		visited[server] = true
		for member := range t.room {
			cost := s.servers[server].cost
			if t.placed(member, server) == 0 {
				cost += serverCost
				if only != anyServer || t.used[member] == t.limit {
					continue
				}
			}
			if cost < s.members[member].cost {
				t.reach(s, member, link{cost, server})
			}
		}
	}
}

// nearest returns the cheapest server that has been reached but not visited, or anyServer. In a
// tie, it prefers the server with the most spare shards.
func (t *tally) nearest(s *search, visited []bool) int {
	best := anyServer
	for server, l := range s.servers {
		if !visited[server] && l.cost != unreached && (best == anyServer || cmp.Or(l.cost-s.servers[best].cost, t.spare[best]-t.spare[server]) < 0) {
			best = server
		}
	}
	return best
}

// reach records a cheaper way to a member, and to the servers on which the member has shards.
func (t *tally) reach(s *search, member int, l link) {
	s.members[member] = l
	if t.room[member] > 0 {
		if !s.found() || l.cost < s.members[s.end].cost {
			s.end = member
		}
		return
	}
	for server := range t.spare {
		if t.placed(member, server) == 0 {
			continue
		}
		cost := l.cost
		if l.from != anyServer && t.gained(member, server) == 0 { // otherwise the shard moves anyway
			cost += moveCost
		}
		if cost < s.servers[server].cost {
			s.servers[server] = link{cost, member}
		}
	}
}

// shift passes as many shards along the chain as it can carry at its cost.
func (t *tally) shift(s *search) {
	type step struct{ from, server, to int }
	var chain []step
	n := t.room[s.end]
	for to := s.end; to != nobody; {
		server := s.members[to].from
		if server == anyServer {
			n = min(n, -t.room[to])
			break
		}
		from := s.servers[server].from
		if from == nobody {
			n = min(n, t.spare[server])
		} else {
			n = min(n, cmp.Or(t.gained(from, server), t.placed(from, server)))
		}
		chain, to = append(chain, step{from, server, to}), from
	}
	for _, c := range chain {
		t.add(c.to, c.server, n)
		if c.from == nobody {
			t.spare[c.server] -= n
		} else {
			t.add(c.from, c.server, -n)
		}
	}
}

// vacate is called after a search has failed, because all members that it did not reach are at the
// limit. vacate takes one of them off a server, by trading its shards there for shards on its other
// servers. It reports whether such a trade exists.
func (t *tally) vacate(failed *search) bool {
	type cell struct{ member, server int }
	var cells []cell
	for member, l := range failed.members {
		for server := range t.spare {
			if l.cost == unreached && t.placed(member, server) > 0 {
				cells = append(cells, cell{member, server})
			}
		}
	}
	slices.SortStableFunc(cells, func(a, b cell) int {
		return cmp.Or(min(t.room[b.member], 1)-min(t.room[a.member], 1), t.placed(a.member, a.server)-t.placed(b.member, b.server))
	})
	for _, c := range cells {
		trial := t.clone()
		trial.drop(c.member, c.server)
		for s := trial.search(c.server); s.found(); s = trial.search(c.server) {
			trial.shift(s)
		}
		if trial.spare[c.server] == 0 {
			*t = *trial
			return true
		}
	}
	return false
}
