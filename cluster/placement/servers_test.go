package placement_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/quern-io/quern/cluster/placement"
)

// evenly returns a random server for each shard, such that the servers' shard counts differ by at
// most one.
func evenly(rng *rand.Rand, shards uint32, servers int) []int {
	homes := rng.Perm(int(shards))
	for shard := range homes {
		homes[shard] %= servers
	}
	return homes
}

// mostServers returns the highest number of servers on which an active member has shards.
func mostServers(r *placement.Record, members []placement.Member, homes []int) (most int) {
	for _, m := range members {
		used := make(map[int]bool)
		for _, shard := range r.Of(m.Name) {
			used[homes[shard]] = true
		}
		if !m.Cordoned && !m.Draining {
			most = max(most, len(used))
		}
	}
	return most
}

// serverLimit is the number of servers that the package comment allows a member.
func serverLimit(servers, nodes int) int { return (servers+nodes-1)/nodes + 1 }

// TestOneServerChangesNothing checks that unknown servers, and a single server, give the records of Next.
func TestOneServerChangesNothing(t *testing.T) {
	t.Parallel()
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 3))
		shards := uint32(1) << rng.IntN(9)
		c := newCluster(shards, 1+rng.IntN(30))
		for step := range 20 {
			before := c.record
			change(rng, c, step)
			for _, homes := range [][]int{nil, slices.Repeat([]int{7}, int(shards))} {
				if got := before.NextByServer(c.members, homes); len(moved(got, c.record)) > 0 || got.Version() != c.record.Version() {
					t.Fatalf("seed %d, step %d: with %d known servers, shards %v are elsewhere", seed, step, min(len(homes), 1), moved(got, c.record))
				}
			}
		}
	}
}

// TestRandomSeriesByServer checks the guarantees of NextByServer at every step of random histories,
// in which members and servers change, and some records come from a leader that ignores the servers.
func TestRandomSeriesByServer(t *testing.T) {
	t.Parallel()
	for seed := range uint64(150) {
		rng := rand.New(rand.NewPCG(seed, 4))
		shards := uint32(1) << rng.IntN(10)
		c := newCluster(shards, 1+rng.IntN([]int{4, 12, 70}[seed%3]))
		var servers int
		var homes []int
		var even bool
		for step := range 20 {
			before, what := c.record, "new servers"
			if step == 0 || rng.IntN(6) == 0 {
				servers, even = 1+rng.IntN([]int{5, 32}[rng.IntN(2)]), rng.IntN(3) > 0
				homes = evenly(rng, shards, servers)
				for shard := 0; !even && shard < len(homes); shard++ {
					homes[shard] = rng.IntN(1 + homes[shard])
				}
			} else if what = change(rng, c, step); rng.IntN(6) == 0 {
				before = c.record // a leader that ignores the servers has handled the change
			}
			c.record = before.NextByServer(c.members, homes)
			fail := func(format string, args ...any) {
				t.Helper()
				t.Fatalf("seed %d, step %d, %d shards, %d members, %d servers, %s: %s", seed, step, shards, len(c.members), servers, what, fmt.Sprintf(format, args...))
			}
			active := 0
			for _, m := range c.members {
				switch {
				case !m.Cordoned && !m.Draining:
					active++
				case m.Cordoned && !slices.Equal(before.Of(m.Name), c.record.Of(m.Name)):
					fail("the shards of the cordoned %s have changed", m.Name)
				}
			}
			// Next changes a record unless it is balanced and complete, and draining members have no shards.
			if c.record.Next(c.members) != c.record {
				fail("a leader that ignores the servers would change the record")
			}
			if c.record.NextByServer(c.members, homes) != c.record {
				fail("the next leader would change the record")
			}
			members, renamed := slices.Clone(c.members), slices.Clone(homes)
			rng.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
			for shard := range renamed {
				renamed[shard] = 3*renamed[shard] + 1
			}
			if other := before.NextByServer(members, renamed); len(moved(other, c.record)) > 0 {
				fail("the order of the members, or gaps between the servers' numbers, changed the result")
			}
			// With very few shards for each server, a difference of one shard makes the servers unequal.
			if even && active == len(c.members) && active > 0 && (int(shards)%servers == 0 || int(shards) >= 4*servers) {
				if most := mostServers(c.record, c.members, homes); most > serverLimit(servers, active) {
					fail("a member has shards on %d servers", most)
				}
			}
		}
	}
}

// TestFewMovesByServer follows clusters through a rolling restart, losses and joins. Each change
// must move at least one node's share of the shards, and the test bounds the multiple of that share.
func TestFewMovesByServer(t *testing.T) {
	t.Parallel()
	const shards = 256
	for _, size := range []struct{ nodes, servers int }{{3, 3}, {4, 3}, {3, 8}, {6, 4}, {8, 8}, {8, 32}, {12, 5}, {24, 3}, {24, 8}, {24, 24}, {64, 16}, {64, 32}} {
		rng := rand.New(rand.NewPCG(uint64(size.nodes), uint64(size.servers)))
		homes := evenly(rng, shards, size.servers)
		c := newCluster(shards, size.nodes)
		first := c.record
		c.record = c.record.NextByServer(c.members, homes)
		gathered := len(moved(first, c.record))
		var moves, needed int
		var worst float64
		next := func() {
			before := c.record
			c.record = before.NextByServer(c.members, homes)
			n, least := len(moved(before, c.record)), len(moved(before, before.Next(c.members)))
			moves, needed, worst = moves+n, needed+least, max(worst, float64(n)/float64(least))
			if most := mostServers(c.record, c.members, homes); most > serverLimit(size.servers, len(c.members)) {
				t.Errorf("%+v: one of %d members has shards on %d servers", size, len(c.members), most)
			}
		}
		for i := range 3 * size.nodes {
			gone := c.members[0]
			if i >= size.nodes { // after the rolling restart, random members are replaced
				gone = c.members[rng.IntN(size.nodes)]
			}
			c.leaveUnplanned(gone.Name)
			next()
			if i >= size.nodes {
				gone.Name = fmt.Sprint("new-", rng.Uint32())
			}
			c.members = append(c.members, gone)
			next()
		}
		mean := float64(moves) / float64(needed)
		t.Logf("%+v: %d moves at first, then %.2f times the minimum, at worst %.2f", size, gathered, mean, worst)
		if mean > 2 {
			t.Errorf("%+v: too many moves", size)
		}
	}
}

// TestCordonByServer checks that a cordon moves nothing, even if the member is alone on its servers.
func TestCordonByServer(t *testing.T) {
	t.Parallel()
	homes := evenly(rand.New(rand.NewPCG(1, 5)), 256, 16)
	c := newCluster(256, 4)
	r := placement.New(256).NextByServer(c.members, homes)
	for i := range c.members {
		c.members[i].Cordoned = true
		if r.NextByServer(c.members, homes) != r {
			t.Errorf("cordoning %d members moved shards", i+1)
		}
	}
}

func BenchmarkNextByServer(b *testing.B) {
	for _, nodes := range []int{64, 1000} {
		homes := evenly(rand.New(rand.NewPCG(1, 6)), 4096, 32)
		c := newCluster(4096, nodes)
		gathered := c.record.NextByServer(c.members, homes)
		uneven, cordoned := slices.Clone(homes), slices.Clone(c.members)
		for shard := range uneven[:3000] {
			uneven[shard] %= 3
		}
		for i := range cordoned[:nodes/2] {
			cordoned[i].Cordoned = true
		}
		for name, next := range map[string]func(){
			"uneven":   func() { c.record.NextByServer(c.members, uneven) },
			"cordoned": func() { gathered.NextByServer(cordoned[:nodes-1], uneven) },
			"gather":   func() { c.record.NextByServer(c.members, homes) },
			"leave":    func() { gathered.NextByServer(c.members[1:], homes) },
			"same":     func() { gathered.NextByServer(c.members, homes) },
		} {
			b.Run(fmt.Sprint(name, "/", nodes), func(b *testing.B) {
				for b.Loop() {
					next()
				}
			})
		}
	}
}
