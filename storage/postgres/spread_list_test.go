package postgres

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

// TestBalanceMovesFewShards checks that a plan is even, and that it moves only the shards that have to move.
func TestBalanceMovesFewShards(t *testing.T) {
	t.Parallel()
	const shards = 256
	changed := func(a, b list) (n int) {
		for shard := range a.Homes {
			if a.Homes[shard] != b.Homes[shard] {
				n++
			}
		}
		return n
	}
	check := func(l list, moved, want int) {
		t.Helper()
		load := slices.Sorted(maps.Values(l.load()))
		if !l.valid(shards) || len(load) != len(l.in(active)) || load[len(load)-1]-load[0] > 1 || moved != want {
			t.Fatalf("%d servers have %v shards after %d moves, want an even plan after %d", len(l.in(active)), load, moved, want)
		}
	}
	l, owners := firstList("", shards), randomOwners(shards, 5)
	for n := 2; n <= maxServers; n++ {
		next := l.next()
		next.Servers = append(next.Servers, entry{fmt.Sprint(n), "", active})
		next.balance()
		next.byOwner(l, owners, l.Homes)
		check(next, changed(l, next), shards/n)
		l = next.next()
		l.balance()
		l.byOwner(next, owners, next.Homes)
		check(l, changed(l, next), 0)
	}
	for i := range maxServers - 1 {
		next := l.next()
		next.Servers[i].State = draining
		next.rehome()
		next.byOwner(l, owners, l.Homes)
		check(next, changed(l, next), l.load()[l.Servers[i].Name])
		l = next
	}
}

// TestUndoneDrain checks that a balance moves nothing after a drain that was canceled before any move.
func TestUndoneDrain(t *testing.T) {
	t.Parallel()
	const shards = 64
	actual := firstList("", shards)
	actual.Servers = append(actual.Servers, entry{"pg2", "", active})
	actual.balance()
	drained := actual.next()
	drained.Homes = firstList("", shards).Homes
	undone := drained.next()
	undone.balance()
	undone.byOwner(drained, randomOwners(shards, 3), actual.Homes)
	if !slices.Equal(undone.Homes, actual.Homes) {
		t.Errorf("the plan is %v, but the shards are on %v", undone.Homes, actual.Homes)
	}
}

// randomOwners divides the shards evenly among nodes.
func randomOwners(shards, nodes int) (owners []string) {
	for _, n := range rand.New(rand.NewPCG(1, uint64(nodes))).Perm(shards) {
		owners = append(owners, fmt.Sprint(n%nodes))
	}
	return owners
}

// TestBalanceFollowsOwners checks that the first balance leaves every node within the limit of package
// placement, so that no shard has to change its owner.
func TestBalanceFollowsOwners(t *testing.T) {
	t.Parallel()
	const shards = 256
	for _, nodes := range []int{2, 3, 5, 24, 64} {
		for servers := 2; servers <= maxServers; servers++ {
			first, owners := firstList("", shards), randomOwners(shards, nodes)
			l := first.next()
			for n := 1; n < servers; n++ {
				l.Servers = append(l.Servers, entry{fmt.Sprint(n), "", active})
			}
			l.balance()
			l.byOwner(first, owners, first.Homes)
			used := make(map[string][]string)
			for shard, owner := range owners {
				if !slices.Contains(used[owner], l.Homes[shard]) {
					used[owner] = append(used[owner], l.Homes[shard])
				}
				if len(used[owner]) > (servers+nodes-1)/nodes+1 {
					t.Fatalf("%d nodes, %d servers: node %s has shards on %v", nodes, servers, owner, used[owner])
				}
			}
		}
	}
}
