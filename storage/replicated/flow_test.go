package replicated

import (
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// TestWindowFull fills the window of appends to a follower that cannot acknowledge them. The follower must catch up
// afterwards, so that the group survives the loss of the third member.
func TestWindowFull(t *testing.T) {
	t.Parallel()
	for name, interrupt := range map[string]func(g *trio, leader, follower int){
		"acknowledgements are lost": func(g *trio, leader, follower int) {
			g.network.sever(g.id(follower), g.id(leader), true)
			g.write(leader, 20)
			pass(600 * time.Millisecond)
			g.network.sever(g.id(follower), g.id(leader), false)
		},
		"the follower drops appends": func(g *trio, leader, follower int) {
			resume := g.stall(follower)
			g.write(leader, 1)
			pass(5 * time.Second)
			g.write(leader, 20)
			resume()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := startTrio(t, Options{Limits: Limits{InflightMessages: 8}})
				leader, follower, third := g.roles()
				g.raise(leader, 1, 1)
				pass(time.Second)
				interrupt(g, leader, follower)
				pass(2 * time.Second)
				if got, want := g.disks[follower].Applied(), g.disks[leader].Applied(); got != want {
					t.Errorf("the follower has applied %d entries of %d", got, want)
				}
				if err := g.stores[third].Close(t.Context()); err != nil {
					t.Error(err)
				}
				g.write(leader, 1)
			})
		})
	}
}

// TestLastAppendLost loses the last append before the group becomes idle. The window is not full, and no later
// entry reveals the gap.
func TestLastAppendLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader, follower, _ := g.roles()
		g.raise(leader, 1, 1)
		pass(time.Second)
		group := g.stores[leader].group
		send := group.send
		group.do(func(*core) {
			group.send = func(m *raftpb.Message) {
				if m.GetTo() == g.id(follower) && len(m.GetEntries()) > 0 {
					group.send = send
					return
				}
				send(m)
			}
		})
		g.write(leader, 1)
		pass(time.Second)
		if got, want := g.disks[follower].Applied(), g.disks[leader].Applied(); got != want {
			t.Errorf("the follower has applied %d entries of %d", got, want)
		}
	})
}
