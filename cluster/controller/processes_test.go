package controller_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
)

// sessionEnd is how long the session of an exited process survives after a restore.
const sessionEnd = 2 * cluster.SessionTTL

// restoreEnded starts the nodes a, b and c, and kills c. It then restores a snapshot in which c is
// in the given state and passes its health check. It returns a and b.
func restoreEnded(w *testCluster, state cluster.State) (a, b *node) {
	w.Helper()
	w.confirms, w.lookEvery = true, 50*time.Millisecond
	a, b = w.start("a"), w.start("b")
	c := w.start("c")
	w.settle(10*time.Second, a, b, c)
	if err := c.controller.Announce(w.Context(), state); err != nil {
		w.Fatal(err)
	}
	w.run(time.Second)
	snapshot := w.consul.Snapshot()
	c.kill()
	w.run(2 * cluster.DefaultCheckTTL)
	w.settle(10*time.Second, a, b)
	w.consul.RestoreWithMembers(snapshot)
	return a, b
}

// TestRestartAfterRestore checks that a node starts and gets its share although the authority
// lists the node's previous process as passing, whatever state that process had.
func TestRestartAfterRestore(t *testing.T) {
	t.Parallel()
	for _, state := range []cluster.State{cluster.Ready, cluster.Cordoned, cluster.Draining} {
		for addr, bound := range map[string]time.Duration{"c:1": time.Second, "c:2": sessionEnd + time.Second} {
			t.Run(fmt.Sprint(state, " at ", addr), func(t *testing.T) {
				t.Parallel()
				bubble(t, 1, 32, true, func(w *testCluster) {
					a, b := restoreEnded(w, state)
					restored := w.clock()
					c := w.bootAt("c", addr)
					if err := c.controller.Start(w.Context()); err != nil || w.clock()-restored > bound {
						w.Fatalf("the start returned %v after %v, limit %v", err, w.clock()-restored, bound)
					}
					w.run(restored + sessionEnd + 3*time.Second - w.clock())
					w.settle(2*time.Second, a, b, c)
					for _, n := range []*node{a, b, c} {
						for _, m := range n.controller.View().Members {
							if m.Name == "c" && m.Passing != (m.Incarnation == c.member.Incarnation) {
								w.Errorf("%s sees %+v; the running process is %s", n.member.Name, m, c.member.Incarnation)
							}
						}
					}
					// Planned moves go to the running process.
					w.gap()
					if err := a.leave(w.Context()); err != nil {
						w.Error(err)
					}
					w.settle(time.Second, b, c)
					if gap := w.gap(); gap > 200*time.Millisecond {
						w.Errorf("a shard had no owner for %v", gap)
					}
				})
			})
		}
	}
}

// TestEndedProcessLosesItsShards checks that shards are not reserved for an exited process that is
// listed as passing only because a snapshot was restored.
func TestEndedProcessLosesItsShards(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		a, b := restoreEnded(w, cluster.Ready)
		w.run(sessionEnd)
		w.settle(cluster.SessionTTL, a, b)
	})
}

// restorePredecessor starts the nodes a, b and c, and restarts the one with the given position. It
// then restores a snapshot from before the restart, and waits until the restored sessions have ended.
// The exited process is still listed as passing when restorePredecessor returns.
func restorePredecessor(w *testCluster, which int) (restarted *node, others []*node) {
	w.Helper()
	w.confirms, w.lookEvery = true, 50*time.Millisecond
	nodes := []*node{w.start("a"), w.start("b"), w.start("c")}
	w.settle(10*time.Second, nodes...)
	snapshot := w.consul.Snapshot()
	nodes[which].kill()
	restarted = w.start(nodes[which].member.Name)
	nodes[which] = restarted
	w.settle(10*time.Second, nodes...)
	w.consul.RestoreWithMembers(snapshot)
	w.run(sessionEnd + 10*time.Second)
	w.settle(0, nodes...)
	return restarted, slices.Delete(nodes, which, which+1)
}

// TestTakeoverDespitePredecessor checks that a crashed node is replaced as fast as usual although
// the authority lists the node's previous process as passing.
func TestTakeoverDespitePredecessor(t *testing.T) {
	t.Parallel()
	const bound = cluster.DefaultCheckTTL + 2*time.Second + time.Second // the lock-delay is 2 s
	for _, large := range []bool{false, true} {
		for which := range 3 {
			t.Run(fmt.Sprint("large ", large, ", node ", which), func(t *testing.T) {
				t.Parallel()
				bubble(t, 1, 32, true, func(w *testCluster) {
					w.large = large
					restarted, others := restorePredecessor(w, which)
					restarted.kill()
					w.settle(bound, others...)
				})
			})
		}
	}
}

// TestAwaitedDespitePredecessor checks that a node that rejoins late after an outage keeps its
// shards although the authority lists the node's previous process as passing.
func TestAwaitedDespitePredecessor(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		late, _ := restorePredecessor(w, 2)
		before := late.count()
		late.client.Stall()
		w.consul.Stop()
		w.run(5 * time.Second)
		w.consul.Start()
		w.run(12 * time.Second)
		if now := late.count(); now != before {
			w.Errorf("the node serves %d shards, want %d", now, before)
		}
	})
}

// TestPredecessorReturns checks that a process that was only paused gets shards again after its
// successor has crashed.
func TestPredecessorReturns(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		a, b, c := w.start("a"), w.start("b"), w.start("c")
		w.settle(10*time.Second, a, b, c)
		c.pause()
		w.run(2 * cluster.DefaultCheckTTL)
		successor := w.bootAt("c", "c:2")
		if err := successor.controller.Start(w.Context()); err != nil {
			w.Fatal(err)
		}
		w.settle(10*time.Second, a, b, successor)
		successor.kill()
		c.resume()
		w.settle(10*time.Second, a, b, c)
	})
}

// TestAddressOfEndedProcess checks that a node may take over the address of another node's exited
// process, as happens if addresses are assigned dynamically.
func TestAddressOfEndedProcess(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		restoreEnded(w, cluster.Ready)
		if err := w.bootAt("d", "c:1").controller.Start(w.Context()); err != nil {
			w.Error(err)
		}
	})
}

// TestUnreachableProcessKeepsItsName checks that an unresponsive process counts as running for as
// long as it renews its session.
func TestUnreachableProcessKeepsItsName(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		a := w.start("a")
		w.settle(5*time.Second, a)
		w.cutPeers("a", true)
		began := w.clock()
		err := w.bootAt("a", "a:2").controller.Start(w.Context())
		if took := w.clock() - began; !errors.Is(err, controller.ErrNameTaken) || took < sessionEnd || took > 2*sessionEnd {
			w.Errorf("the start returned %v after %v", err, took)
		}
		w.settle(0, a)
	})
}

// TestRestartWhileAuthorityHangs restarts a node while the authority hangs. The killed process
// stays listed as passing during the hang, and that time must not count as evidence that the
// process is still running.
func TestRestartWhileAuthorityHangs(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		a := w.start("a")
		w.settle(5*time.Second, a)
		snapshot := w.consul.Snapshot()
		a.kill()
		time.AfterFunc(time.Second, w.consul.Stall)
		time.AfterFunc(time.Minute, func() {
			w.consul.RestoreWithMembers(snapshot) // A hanging agent does not expire checks either.
			w.consul.Resume()
		})
		if err := w.bootAt("a", "a:2").controller.Start(w.Context()); err != nil {
			w.Error(err)
		}
	})
}

// TestStaleCheckAfterOutage checks that a node keeps its shards if, after an outage, the authority
// first lists the node as passing and only then notices that the node's check has expired.
func TestStaleCheckAfterOutage(t *testing.T) {
	t.Parallel()
	bubble(t, 1, 32, true, func(w *testCluster) {
		w.confirms = true
		nodes := []*node{w.start("a"), w.start("b"), w.start("c")}
		w.settle(10*time.Second, nodes...)
		w.run(10 * time.Second)
		before, late := w.owners(), nodes[2]
		w.consul.Stop()
		w.run(20 * time.Second)
		w.consul.Start()
		for !passes(nodes[0], late) {
			w.run(10 * time.Millisecond)
		}
		w.run(time.Second)
		late.client.Stall()
		w.run(3 * time.Second)
		late.client.Resume()
		w.run(10 * time.Second)
		w.settle(time.Second, nodes...)
		for shard, name := range w.owners() {
			if before[shard] != name {
				w.Errorf("shard %d was on %s and is on %s", shard, before[shard], name)
			}
		}
	})
}

// passes reports whether the first node has a fresh view in which the second node's health
// check is passing.
func passes(by, other *node) bool {
	v := by.controller.View()
	for _, m := range v.Members {
		if m.Incarnation == other.member.Incarnation {
			return v.Fresh && m.Passing
		}
	}
	return false
}
