package replicated

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/storagetest"
)

// TestLostDirectory restarts a replica with an empty directory. The new replica must catch up and
// take over its predecessor's vote while commits continue.
func TestLostDirectory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		own := g.leader()
		lost := (own + 1) % 3
		g.raise(own, 1, 1)
		commits := 0
		commit := func() {
			t.Helper()
			commits++
			if v := g.commit(own, 1, 1, fmt.Sprint(commits), "v"); v.Status != storage.Done {
				t.Fatal(v)
			}
		}
		for range 20 {
			commit()
		}
		if err := g.stores[lost].Close(t.Context()); err != nil {
			t.Error(err)
		}
		g.disks[lost] = newMemDisk(identity{[16]byte{1}, 4, storagetest.Shards})
		g.start(lost)
		now := []uint64{1, 2, 3}
		now[lost] = 4
		for _, s := range g.stores {
			s.SetMembers(now)
		}
		slices.Sort(now)
		if err := g.stores[lost].Ready(t.Context()); err != nil {
			t.Error(err)
		}
		if value, err := g.read(lost, 1, "20"); value != "v" || err != nil {
			t.Errorf("it is not filled: %q, %v", value, err)
		}
		for minute := time.Now(); ; {
			commit()
			_, members, _ := g.disks[own].InitialState()
			if slices.Equal(slices.Sorted(slices.Values(members.GetVoters())), now) && len(members.GetVotersOutgoing()) == 0 {
				break
			}
			if time.Since(minute) > time.Minute {
				t.Fatalf("the members are %v", members)
			}
			time.Sleep(time.Second)
		}
		// The new vote counts: the group works without the third replica.
		g.network.cut(g.stores[3-own-lost].Member(), true)
		commit()
		if value, err := g.read(lost, 1, fmt.Sprint(commits)); value != "v" || err != nil {
			t.Errorf("it reads %q, %v", value, err)
		}
	})
}

// TestDirectoriesLostInTurn cuts the power and loses one of three directories. As soon as the
// replacement votes, the test cuts the power again and loses another directory. The group must
// survive each time.
func TestDirectoriesLostInTurn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		g.raise(g.leader(), 1, 1)
		ids := []uint64{1, 2, 3}
		for round := range 6 {
			lost := round % 3
			ids[lost] = uint64(4 + round)
			for i, s := range g.stores {
				left := g.disks[i].crash()
				s.group.stop(ErrClosed)
				if err := s.Close(t.Context()); err != nil {
					t.Error(err)
				}
				g.disks[i] = left
				if i == lost {
					g.disks[i] = newMemDisk(identity{[16]byte{1}, ids[i], storagetest.Shards})
				}
			}
			for i := range g.stores {
				g.start(i)
				g.stores[i].SetMembers(ids)
			}
			want := slices.Sorted(slices.Values(ids))
			for began := time.Now(); slices.ContainsFunc(g.disks, func(d *memDisk) bool {
				_, now, _ := d.InitialState()
				return !slices.Equal(slices.Sorted(slices.Values(now.GetVoters())), want) || len(now.GetVotersOutgoing()) > 0
			}); time.Sleep(time.Second) {
				if time.Since(began) > time.Minute {
					t.Fatalf("round %d: not all know that %v vote", round, want)
				}
			}
			time.Sleep(time.Second)
		}
	})
}

// TestAwayForLong checks that a voter that is unreachable for LostAfter loses its vote to a
// reachable replica, and returns as a learner.
func TestAwayForLong(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{LostAfter: time.Minute})
		own := g.leader()
		away := (own + 1) % 3
		g.raise(own, 1, 1)
		g.join()
		g.setMembers(1, 2, 3, 4)
		if err := g.stores[3].Ready(t.Context()); err != nil {
			t.Error(err)
		}
		voters := func() []uint64 {
			_, now, _ := g.disks[own].InitialState()
			return slices.Sorted(slices.Values(now.GetVoters()))
		}
		g.network.cut(uint64(away)+1, true)
		time.Sleep(50 * time.Second)
		if now := voters(); !slices.Equal(now, []uint64{1, 2, 3}) {
			t.Errorf("after 50 seconds %v vote", now)
		}
		time.Sleep(20 * time.Second)
		if now := voters(); slices.Contains(now, uint64(away)+1) || !slices.Contains(now, 4) || len(now) != 3 {
			t.Errorf("after 70 seconds %v vote", now)
		}
		if v := g.commit(own, 1, 1, "k", "v"); v.Status != storage.Done {
			t.Error(v)
		}
		g.network.cut(uint64(away)+1, false)
		if err := g.stores[away].Ready(t.Context()); err != nil {
			t.Error(err)
		}
		if value, err := g.read(away, 1, "k"); value != "v" || err != nil {
			t.Errorf("it returned with %q, %v", value, err)
		}
	})
}

// TestOldDirectory starts a replica on an old copy of its directory. The replica must stop as soon
// as it hears from the leader, and must not vote before then.
func TestOldDirectory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		own := g.leader()
		old := (own + 1) % 3
		g.raise(own, 1, 1)
		g.commit(own, 1, 1, "k", "1")
		copied := g.disks[old].crash()
		g.commit(own, 1, 1, "k", "2")
		time.Sleep(time.Second)
		if err := g.stores[old].Close(t.Context()); err != nil {
			t.Error(err)
		}

		// Drive a core directly, to see how the core responds to a candidate.
		c, err := newCore(copied.crash(), 1, Limits{}, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		answers := func() int {
			ask := &raftpb.Message{
				Type: raftpb.MsgPreVote.Enum(), From: new(uint64(5)), To: new(c.self), Term: new(c.term + 9),
				Index: new(uint64(1000)), LogTerm: new(c.term + 8),
			}
			c.step(ask)
			c.flush()
			return len(c.messages)
		}
		if n := answers(); n != 0 {
			t.Errorf("it votes at once: %d", n)
		}
		for range abstainTicks {
			c.tick()
		}
		if n := answers(); n == 0 {
			t.Error("it never votes")
		}

		g.disks[old] = copied
		g.start(old)
		if _, err := g.stores[old].Raise(t.Context(), []storage.Raise{{Shard: 2, Epoch: 2}}); !errors.Is(err, ErrOldFolder) {
			t.Errorf("on an old copy: %v", err)
		}
		if v := g.commit(own, 1, 1, "k", "3"); v.Status != storage.Done {
			t.Error(v)
		}
	})
}
