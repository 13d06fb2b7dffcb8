package replicated

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/storage"
)

const roundSync = time.Millisecond

// startRounds starts a group with slow disks, in which the first busyShards shards have epoch 1.
func startRounds(t *testing.T) (g *trio, leader, follower int) {
	t.Helper()
	g = startTrio(t, Options{})
	leader, follower, _ = g.roles()
	for shard := range uint32(busyShards) {
		g.raise(leader, shard, 1)
	}
	for _, d := range g.disks {
		d.syncTime.Store(int64(roundSync))
	}
	pass(time.Second)
	return g, leader, follower
}

// timeCommit commits some shards together on a replica, and returns how long that took.
func (g *trio) timeCommit(i, shards int) time.Duration {
	batches := make([]storage.Batch, shards)
	for shard := range batches {
		batches[shard] = storage.Batch{Shard: uint32(shard), Epoch: 1, Records: []storage.Record{{Key: []byte("k")}}}
	}
	began := time.Now()
	for _, v := range g.stores[i].Commit(g.Context(), batches) {
		if v.Status != storage.Done {
			g.Errorf("commit: %+v", v)
		}
	}
	return time.Since(began)
}

func (g *trio) syncsOf(i int) int {
	d := g.disks[i]
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.syncs
}

// TestBusyReplicasShareTheirSyncs lets each replica commit again soon after its previous commit, each after a
// different delay.
func TestBusyReplicasShareTheirSyncs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const commits = 100
		g, leader, _ := startRounds(t)
		before := g.syncsOf(leader)
		var all sync.WaitGroup
		for i := range g.stores {
			all.Go(func() {
				for range commits {
					pass(time.Duration(i+1) * roundSync / 4)
					g.timeCommit(i, busyShards)
				}
			})
		}
		all.Wait()
		if syncs := g.syncsOf(leader) - before; syncs > commits+3 {
			t.Errorf("%d syncs for %d commits on each replica", syncs, commits)
		}
	})
}

// TestBundlesWaitOnlyUnderLoad alternates commits between two replicas, so each wait would be in vain.
func TestBundlesWaitOnlyUnderLoad(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ shards, delayed int }{"quiet": {busyShards - 1, 0}, "busy": {busyShards, 20}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g, leader, follower := startRounds(t)
				delayed := 0
				for n := range 1000 {
					took := g.timeCommit([]int{leader, follower}[n%2], c.shards)
					if took > roundSync+bundleWait {
						t.Fatalf("commit %d took %v", n, took)
					}
					if took > roundSync {
						delayed++
					}
				}
				if delayed > c.delayed {
					t.Errorf("%d of 1000 commits were delayed, want at most %d", delayed, c.delayed)
				}
			})
		})
	}
}

// TestCommitIndexNeedsNoResponse counts a follower's responses to appends.
func TestCommitIndexNeedsNoResponse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const commits = 20
		g, _, follower := startRounds(t)
		var responses atomic.Int64
		group := g.stores[follower].group
		send := group.send
		group.do(func(*core) {
			group.send = func(m *raftpb.Message) {
				if m.GetType() == raftpb.MsgAppResp {
					responses.Add(1)
				}
				send(m)
			}
		})
		for range commits {
			g.timeCommit(follower, 1)
		}
		if n := responses.Load(); n > commits+2 { // a heartbeat can cause one more
			t.Errorf("%d responses for %d commits", n, commits)
		}
	})
}
