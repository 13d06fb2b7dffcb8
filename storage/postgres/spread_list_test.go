package postgres

import (
	"fmt"
	"maps"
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
	l := firstList("", shards)
	for n := 2; n <= maxServers; n++ {
		next := l.next()
		next.Servers = append(next.Servers, entry{fmt.Sprint(n), "", active})
		next.balance()
		check(next, changed(l, next), shards/n)
		l = next.next()
		l.balance()
		check(l, changed(l, next), 0)
	}
	for i := range maxServers - 1 {
		next := l.next()
		next.Servers[i].State = draining
		next.rehome()
		check(next, changed(l, next), l.load()[l.Servers[i].Name])
		l = next
	}
}
