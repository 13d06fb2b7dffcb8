package replicated

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/test/rig/seeds"
)

// TestPlan describes each replica with letters: v is a voter, l a learner and n a new replica. A
// suffix gives the replica's state: "f" is caught up (filled), "x" is unreachable for too long,
// "-" is no longer in the cluster, "d" drains, "s" stops, and "!" has a full disk. A zone follows
// after "@". The first replica is the leader.
func TestPlan(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ members, want string }{
		{"vf vf vf", ""},
		{"vf", ""},
		{"vf n", "l2"},
		{"vf n n", "l2"},
		{"vf l n", "l3"},
		{"vf lf l", ""},
		{"vf lf lf", "v2 v3"},
		{"vf vf vf lf", ""},
		{"vf vf vf lf lf", "v4 v5"},
		{"vf vf vf lf l", ""},
		{"vf vf vf lf lf lf", "v4 v5"},
		// A node has come back with a new directory.
		{"vf vf v- n", "l4"},
		{"vf vf v- l", ""},
		{"vf vf v- lf", "v4 r3"},
		// A voter that is unreachable for too long loses its vote to another replica, but keeps
		// its copy of the data.
		{"vf vf vx", ""},
		{"vf vf vx lf", "v4 l3"},
		{"vf vf vx lx", ""},
		{"vf vf vf vf vx lf", "v6 l5"},
		{"vf vf vf vf vx", "l4 l5"},
		{"vf vf vf vf v-", "l4 r5"},
		{"vf vf vx vx v-", ""},
		// A voter keeps its vote if no other replica can take the vote over.
		{"vf vf v-", ""},
		{"vf v- v-", ""},
		{"vf vf vf l-", "r4"},
		// The leader itself is leaving.
		{"v-f vf vf", ""},
		{"v-f vf vf lf", "v4 r1"},
		// A short absence changes nothing, but no change counts on an absent voter.
		{"vf vf v lf", ""},
		{"vf vf vf vf v", ""},
		{"vf vf v lf lf", "v4 l3"},
		{"vf v vf vf vfs", "l2 l5"},
		{"vf v vfs lf", "v4 l2"},
		// Votes go to the replicas that stay.
		{"vf vf vfs", ""},
		{"vf vf vfs lf", "v4 l3"},
		{"vf vf vfd lf", "v4 l3"},
		{"vf vf vfs lfs", ""},
		{"vf vf vx lfs", ""},
		{"vf vf vx lfd", "v4 l3"},
		{"vf vf vfd lfd", ""},
		{"vf vf vf vf vfs", "l4 l5"},
		{"vf vf! vf vf vfs", "l2 l5"},
		{"vf vf vfs vfs vfs", "l4 l5"},
		{"vfs vfs vfs vfs vfs lfs", ""},
		{"vfs vfs vfs vfs vfs lfs lf lf lf", "v7 v8 l2 l3 l4 l5"},
		// The old voters must be able to commit.
		{"vf vx vx v-f v-f lfd", "v6 r5"},
		{"vf vx vx vx v-f lfd", ""},
		// No zone gets a majority, even if that leaves fewer voters.
		{"vf@a vf@a vf@b lf@c", "v4 l2"},
		{"vf@a vf@a vf@b l@c", ""},
		{"vf@a vf@b vf@c lf@a lf@a", ""},
		{"vf@a vf@b vf@c lf@a lf@a lf@b", "v4 v6"},
		{"vf@a vf@a vf@b lf@a lf@b", "v4 v5"},
		{"vf@a vf@b vx@c lf@a", "v4 l3"},
		{"vf@a vf@b vf vf vf", ""},
	} {
		var all []standing
		for i, m := range strings.Fields(test.members) {
			m, zone, _ := strings.Cut(m, "@")
			has := func(letter string) bool { return strings.Contains(m, letter) }
			s := standing{
				id: uint64(i + 1), member: !has("n"), voter: has("v"), wanted: !has("-"), lost: has("x"), filled: has("f"), short: has("!"), zone: zone,
			}
			if has("d") {
				s.intent = drains
			} else if has("s") {
				s.intent = stops
			}
			all = append(all, s)
		}
		if got := raftpb.ConfChangesToString(plan(1, all)); got != test.want {
			t.Errorf("%s: %q, want %q", test.members, got, test.want)
		}
	}
}

// TestPlanSpreadsVoters starts from random voters in three zones of random sizes. One change must take the
// majority from every zone, and no leader may then want another.
func TestPlanSpreadsVoters(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(seeds.One(t), 0))
	for range 1000 {
		zones := []string{"a", "b", "c"}
		for range 1 + random.IntN(13) {
			zones = append(zones, zones[random.IntN(len(zones))])
		}
		votes := fewVoters
		if len(zones) >= manyVoters && random.IntN(2) == 0 {
			votes = manyVoters
		}
		var all []standing
		for i, z := range random.Perm(len(zones)) {
			all = append(all, standing{id: uint64(i + 1), member: true, wanted: true, filled: true, voter: i < votes, zone: zones[z]})
		}
		for _, change := range plan(1, all) {
			all[change.GetNodeId()-1].voter = change.GetType() == raftpb.ConfChangeAddNode
		}
		voters, inZone := currentVoters(all), map[string]int{}
		for _, id := range voters {
			inZone[all[id-1].zone]++
			if again := plan(id, all); len(again) > 0 {
				t.Fatalf("leader %d goes on with %v: %+v", id, again, all)
			}
		}
		if !slices.Contains(voters, 1) || max(inZone["a"], inZone["b"], inZone["c"]) > len(voters)/2 {
			t.Fatalf("the voters are %v: %+v", voters, all)
		}
	}
}
