package replicated

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/storage"
)

// voters returns the voters that replica i reports.
func (g *trio) voters(i int) (ids []uint64) {
	for _, m := range g.stores[i].Members() {
		if m.Votes {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// outrun makes the leader drop entries that a stalled replica lacks, so that the replica is sent a
// snapshot.
func (g *trio) outrun(leader int) {
	g.Helper()
	g.write(leader, 300)
	g.disks[leader].checkpoint(0)
	pass(2 * time.Second)
}

// TestGrowthBehindImage grows a group from three to five while one replica applies nothing. That
// replica receives a snapshot while older membership changes are still waiting to be applied.
// Those changes must not override the snapshot's configuration. If the old changes took effect,
// both sides of a partition would have a majority.
func TestGrowthBehindImage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader, slow, third := g.roles()
		g.raise(leader, 1, 1)
		g.raise(slow, 2, 1)
		resume := g.stall(slow)
		g.write(leader, 1)
		all := []uint64{1, 2, 3, 4, 5}
		g.setMembers(all...)
		pass(7 * time.Second) // both new replicas are now learners
		g.join()
		g.join()
		g.setMembers(all...)
		pass(7 * time.Second) // both new replicas are now voters
		g.outrun(leader)
		resume()
		pass(time.Minute)
		for i := range g.stores {
			if got := g.voters(i); !slices.Equal(got, all) {
				t.Errorf("member %d has the voters %v, want %v", g.id(i), got, all)
			}
		}

		for _, a := range []int{slow, third} {
			for _, b := range []int{leader, 3, 4} {
				g.network.sever(g.id(a), g.id(b), true)
				g.network.sever(g.id(b), g.id(a), true)
			}
		}
		pass(5 * time.Second)
		if v := g.commit(slow, 2, 1, "k", "minority"); v.Status == storage.Done {
			t.Error("two of five members acknowledged a commit")
		}
		g.write(leader, 1)
	})
}

// TestReplacementBehindImage replaces a disk while another replica applies nothing. When a
// snapshot reaches that replica, the entry that ends the joint configuration is still waiting to
// be applied.
func TestReplacementBehindImage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader, slow, lost := g.roles()
		g.raise(leader, 1, 1)
		g.replace(lost)
		want := slices.Sorted(slices.Values([]uint64{g.id(leader), g.id(slow), 4}))
		for len(g.stores[leader].Members()) < 4 {
			pass(time.Millisecond)
		}
		pass(time.Second)
		resume := g.stall(slow)
		pass(6 * time.Second)
		g.outrun(leader)
		resume()
		pass(10 * time.Second)
		if err := g.stores[slow].Failing(); err != nil {
			t.Error(err)
		}
		if got := g.voters(slow); !slices.Equal(got, want) {
			t.Errorf("the voters are %v, want %v", got, want)
		}
	})
}

// votes reports whether a replica considers itself a voter.
func (g *trio) votes(i int) bool { return slices.Contains(g.voters(i), g.id(i)) }

// replace permanently disconnects a founder, and starts replica 4 to replace that founder.
func (g *trio) replace(lost int) {
	g.network.cut(g.id(lost), true)
	g.join()
	ids := []uint64{1, 2, 3}
	ids[lost] = 4
	g.setMembers(ids...)
}

// TestVotesMeansSafe replaces a follower's disk, and loses the leader's disk as soon as the new
// replica reports that it is a voter. The two remaining replicas must keep working.
func TestVotesMeansSafe(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader, follower, lost := g.roles()
		g.raise(follower, 1, 1)
		for _, d := range g.disks {
			d.syncTime.Store(int64(150 * time.Millisecond))
		}
		g.replace(lost)
		for !g.votes(3) {
			pass(time.Millisecond)
		}
		g.network.cut(g.id(leader), true)
		pass(10 * time.Second)
		g.write(follower, 1)
	})
}

// TestVotesWaitsForOtherVoters checks that a new replica does not report itself as a voter while
// another voter could forget the change in a crash. The other voters must keep reporting
// themselves as voters throughout the test.
func TestVotesWaitsForOtherVoters(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader, follower, lost := g.roles()
		g.disks[follower].syncTime.Store(int64(time.Second))
		g.replace(lost)
		for ; !g.votes(3); pass(10 * time.Millisecond) {
			if !g.votes(leader) || !g.votes(follower) {
				t.Fatal("a founder says that it does not vote")
			}
		}
		synctest.Wait()
		for _, i := range []int{leader, follower, 3} {
			d := g.disks[i]
			if now := d.states.Members; !d.knows() || !slices.Contains(now.GetVoters(), 4) || len(now.GetVotersOutgoing()) > 0 {
				t.Errorf("member %d has %v; durable: %v", g.id(i), now, d.knows())
			}
		}
	})
}

// TestJointEndsWhenIdle makes the leader drop the proposal that ends a joint configuration, as
// raft does during a leadership transfer. The group then stays idle, so no commit prompts raft to
// repeat the proposal.
func TestJointEndsWhenIdle(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader, _, lost := g.roles()
		g.replace(lost)
		for len(g.stores[leader].Members()) < 4 {
			pass(time.Millisecond)
		}
		pass(time.Second)
		resume := g.stall(leader)
		group := g.stores[leader].group
		for joint := false; !joint; pass(10 * time.Millisecond) {
			joint, _ = ask(group, func(c *core) bool { return len(c.configuration().Outgoing) > 0 })
		}
		group.do(func(c *core) { c.raw.TransferLeader(g.id(lost)) })
		resume()
		pass(10 * time.Second)
		if now, _ := ask(group, (*core).configuration); len(now.Outgoing) > 0 {
			t.Errorf("the configuration is still %+v", now)
		}
	})
}

// TestAwaitsVote checks that AwaitsVote is true exactly as long as a new replica is expected to
// become a voter.
func TestAwaitsVote(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name  string
		join  func(g *trio, lost int)
		votes bool
	}{
		{"in place of a lost disk", (*trio).replace, true},
		{"as the fourth", func(g *trio, _ int) { g.join(); g.setMembers(1, 2, 3, 4) }, false},
		{"with a fifth", func(g *trio, _ int) { g.join(); g.join(); g.setMembers(1, 2, 3, 4, 5) }, true},
		{"with a fifth that never comes", func(g *trio, _ int) { g.join(); g.setMembers(1, 2, 3, 4, 5) }, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := startTrio(t, Options{})
				leader, _, lost := g.roles()
				test.join(g, lost)
				for began := time.Now(); g.stores[3].AwaitsVote(); pass(10 * time.Millisecond) {
					if time.Since(began) > 15*time.Second {
						t.Fatal("it still awaits a vote")
					}
				}
				if g.votes(3) != test.votes || g.stores[leader].AwaitsVote() {
					t.Errorf("it awaits no vote, and the members are %+v", g.stores[3].Members())
				}
			})
		})
	}
}
