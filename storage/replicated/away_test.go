package replicated

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/storagetest"
)

// A trio is a group of three replicas that runs in virtual time, in a synctest bubble.
type trio struct {
	*testing.T
	network *network
	disks   []*memDisk
	stores  []*Store
	options Options
	// This array holds the offset that is added to each replica's clock.
	ahead [9]atomic.Int64
}

func startTrio(t *testing.T, o Options) *trio {
	t.Helper()
	g := &trio{T: t, network: newNetwork(), disks: newDisks(3, storagetest.Shards), stores: make([]*Store, 3), options: o}
	for i := range g.disks {
		g.start(i)
	}
	t.Cleanup(g.close)
	return g
}

func (g *trio) close() {
	for _, s := range g.stores {
		if err := s.Close(g.Context()); err != nil && !errors.Is(err, g.Context().Err()) {
			g.Error(err)
		}
		<-s.done
	}
	g.network.serving.Wait()
}

func (g *trio) start(i int) {
	o := g.options
	o.Logger = logger()
	o.TimeOfDay = func() time.Time { return time.Now().Add(time.Duration(g.ahead[i].Load())) }
	g.stores[i] = g.network.open(g, g.disks[i], o)
}

// join starts another replica on an empty disk. Like the founders, the new replica has an id equal
// to its index plus one.
func (g *trio) join() {
	i := len(g.stores)
	g.disks = append(g.disks, newMemDisk(identity{[16]byte{1}, uint64(i) + 1, storagetest.Shards}))
	g.stores = append(g.stores, nil)
	g.start(i)
}

// setMembers calls SetMembers on every replica.
func (g *trio) setMembers(ids ...uint64) {
	for _, s := range g.stores {
		s.SetMembers(ids)
	}
}

// roles waits for a leader. It returns the leader's index and the indexes of the two other
// founders.
func (g *trio) roles() (leader, follower, third int) {
	leader = g.leader()
	return leader, (leader + 1) % 3, (leader + 2) % 3
}

// id returns the id of the replica at index i.
func (g *trio) id(i int) uint64 { return g.stores[i].Member() }

// pass lets virtual time pass.
func pass(d time.Duration) { time.Sleep(d) }

// write makes n commits to shard 1, whose epoch must be 1. Each commit is sent in a separate
// message.
func (g *trio) write(i, n int) {
	g.Helper()
	for k := range n {
		if v := g.commit(i, 1, 1, "k", fmt.Sprint(k)); v.Status != storage.Done {
			g.Fatalf("commit %d of %d: %+v", k+1, n, v)
		}
		synctest.Wait()
	}
}

// stall keeps a replica from applying entries until the returned function is called.
func (g *trio) stall(i int) (resume func()) {
	stall := make(chan struct{})
	g.disks[i].stall.Store(&stall)
	return func() {
		g.disks[i].stall.Store(nil)
		close(stall)
	}
}

// restart crashes a replica and restarts it from the data that survives on its disk.
func (g *trio) restart(i int) {
	if err := g.stores[i].Close(g.Context()); err != nil {
		g.Error(err)
	}
	g.disks[i] = g.disks[i].crash()
	g.start(i)
}

func (g *trio) raise(i int, shard uint32, epoch uint64) {
	g.Helper()
	if r, err := g.stores[i].Raise(g.Context(), []storage.Raise{{Shard: shard, Epoch: epoch}}); err != nil || !r[0].OK {
		g.Fatalf("raise: %+v, %v", r, err)
	}
}

func (g *trio) commit(i int, shard uint32, epoch uint64, key, value string) storage.Verdict {
	return g.stores[i].Commit(g.Context(), []storage.Batch{{
		Shard: shard, Epoch: epoch, Records: []storage.Record{{Key: []byte(key), Value: []byte(value)}},
	}})[0]
}

// read reads a key on a replica. The read waits for a barrier unless that replica owns the
// shard.
func (g *trio) read(i int, shard uint32, key string) (value string, err error) {
	err = g.stores[i].Read(g.Context(), shard, [][]byte{[]byte(key)}, func(_ int, v []byte) { value = string(v) })
	return value, err
}

// leader waits until a majority agrees on a leader, and returns the leader's index.
func (g *trio) leader() int {
	for {
		time.Sleep(time.Second)
		leaders := map[uint64]int{}
		for _, s := range g.stores {
			s.group.do(func(c *core) { leaders[c.leader]++ })
			synctest.Wait()
		}
		for id, n := range leaders {
			if id != 0 && n >= 2 {
				return int(id) - 1
			}
		}
	}
}

// TestMajorityAway isolates a replica. The isolated replica's calls must return within their
// timeout and with the right verdict; later commits must be refused and never written.
func TestMajorityAway(t *testing.T) {
	t.Parallel()
	for _, leads := range []bool{true, false} {
		t.Run(fmt.Sprint("leader ", leads), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := startTrio(t, Options{})
				leader := g.leader()
				own := leader
				if !leads {
					own = (leader + 1) % 3
				}
				g.raise(own, 1, 1)
				if v := g.commit(own, 1, 1, "k", "1"); v.Status != storage.Done {
					t.Fatal(v)
				}

				within := func(what string, call func()) {
					t.Helper()
					began := time.Now()
					call()
					if took := time.Since(began); took > 5*time.Second {
						t.Errorf("%s took %v", what, took)
					}
				}
				within("a commit in flight", func() {
					// The other disks hang until the cut, so the commit is sent but not acknowledged.
					hang := make(chan struct{})
					g.disks[(own+1)%3].hang.Store(&hang)
					g.disks[(own+2)%3].hang.Store(&hang)
					verdict := make(chan storage.Verdict)
					go func() { verdict <- g.commit(own, 1, 1, "k", "2") }()
					synctest.Wait()
					g.network.cut(uint64(own)+1, true)
					close(hang)
					if v := <-verdict; v.Status != storage.Unclear || !errors.Is(v.Err, ErrNoMajority) {
						t.Errorf("a commit in flight: %+v", v)
					}
				})
				within("a later commit", func() {
					v := g.commit(own, 1, 1, "k", "3")
					if v.Status != storage.Refused || !errors.Is(v.Err, ErrNoMajority) || !strings.Contains(v.Err.Error(), "nothing was written") {
						t.Errorf("a later commit: %+v", v)
					}
				})
				within("a raise", func() {
					if _, err := g.stores[own].Raise(t.Context(), []storage.Raise{{Shard: 1, Epoch: 2}}); !errors.Is(err, ErrNoMajority) {
						t.Errorf("raise: %v", err)
					}
				})
				within("a confirmation", func() {
					if v := g.stores[own].Confirm(t.Context(), []storage.ShardEpoch{{Shard: 1, Epoch: 1}})[0]; v.Status != storage.Refused {
						t.Errorf("confirm: %+v", v)
					}
				})
				if value, err := g.read(own, 1, "k"); value != "1" || err != nil {
					t.Errorf("the own copy has %q, %v", value, err)
				}
				if value, err := g.read(own, 2, "k"); !errors.Is(err, ErrNoMajority) {
					t.Errorf("another's shard has %q, %v", value, err)
				}

				// The other replicas continue, and the isolated replica then rejoins the group.
				next := (own + 1) % 3
				g.raise(next, 1, 10)
				if v := g.commit(next, 1, 10, "k", "4"); v.Status != storage.Done {
					t.Error(v)
				}
				g.network.cut(uint64(own)+1, false)
				if v := g.stores[own].Confirm(t.Context(), []storage.ShardEpoch{{Shard: 1, Epoch: 1}})[0]; v.Status != storage.Fenced {
					t.Errorf("confirm: %+v", v)
				}
				if value, err := g.read(own, 1, "k"); value != "4" || err != nil {
					t.Errorf("after its return it reads %q, %v", value, err)
				}
			})
		})
	}
}

// TestLastOne checks that the last of three replicas acknowledges nothing until a second replica
// returns.
func TestLastOne(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		own := g.leader()
		g.raise(own, 1, 1)
		for _, gone := range []int{(own + 1) % 3, (own + 2) % 3} {
			if err := g.stores[gone].Close(t.Context()); err != nil {
				t.Error(err)
			}
		}
		for range 5 {
			if v := g.commit(own, 1, 1, "k", "v"); v.Status != storage.Unclear && v.Status != storage.Refused || !errors.Is(v.Err, ErrNoMajority) {
				t.Errorf("alone: %+v", v)
			}
		}
		g.start((own + 1) % 3)
		if v := g.commit(own, 1, 1, "k", "w"); v.Status != storage.Done {
			t.Errorf("with a second one: %+v", v)
		}
		if value, err := g.read((own+1)%3, 1, "k"); value != "w" || err != nil {
			t.Errorf("the second one reads %q, %v", value, err)
		}
	})
}

// TestFilled checks that a replica gets a snapshot if it needs entries that the log has dropped,
// and that commits continue meanwhile.
func TestFilled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		late := (g.leader() + 1) % 3
		own := (late + 1) % 3
		g.raise(own, 1, 1)
		g.network.cut(uint64(late)+1, true)
		for i := range 50 {
			if v := g.commit(own, 1, 1, fmt.Sprint(i), "v"); v.Status != storage.Done {
				t.Fatal(v)
			}
		}
		synctest.Wait() // the leader can drop only the entries that it has applied
		for _, d := range g.disks {
			d.checkpoint(5)
		}
		g.network.cut(uint64(late)+1, false)
		for i := range 50 {
			if v := g.commit(own, 1, 1, fmt.Sprint(i), "w"); v.Status != storage.Done {
				t.Fatal(v)
			}
		}
		if value, err := g.read(late, 1, "49"); value != "w" || err != nil {
			t.Errorf("it has %q, %v", value, err)
		}
		if first, _ := g.disks[late].FirstIndex(); first < 40 {
			t.Errorf("its log begins at %d: no image came", first)
		}
	})
}

// TestRestarts restarts replicas in turn. Callers must notice nothing but a pause.
func TestRestarts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		g.raise(0, 1, 1)
		for round := range 6 {
			g.restart(1 + round%2)
			began := time.Now()
			if v := g.commit(0, 1, 1, "k", fmt.Sprint(round)); v.Status != storage.Done {
				t.Fatal(v)
			}
			if took := time.Since(began); took > 2*time.Second {
				t.Errorf("a commit took %v", took)
			}
			for i := range g.stores {
				if value, err := g.read(i, 1, "k"); value != fmt.Sprint(round) || err != nil {
					t.Errorf("member %d has %q, %v", i, value, err)
				}
			}
		}
	})
}

// TestLeaderEnds checks that commits on other replicas resume quickly after the leader is stopped
// or killed. The test checks the median pause, because an election may have a split vote.
func TestLeaderEnds(t *testing.T) {
	t.Parallel()
	for _, killed := range []bool{false, true} {
		t.Run(fmt.Sprint("killed ", killed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := startTrio(t, Options{})
				var pauses []time.Duration
				for epoch := range uint64(11) {
					pauses = append(pauses, g.endLeader(epoch+1, killed))
				}
				slices.Sort(pauses)
				if most := 600 * time.Millisecond; pauses[len(pauses)/2] > most {
					t.Errorf("commits paused for %v", pauses)
				}
			})
		})
	}
}

// endLeader restarts the leader and returns how long the commits on another replica paused.
func (g *trio) endLeader(epoch uint64, killed bool) time.Duration {
	g.Helper()
	leader := g.leader()
	own := (leader + 1) % 3
	g.raise(own, 1, epoch)
	if killed {
		g.stores[leader].group.stop(ErrClosed)
	}
	closed := make(chan struct{})
	go func() { defer close(closed); g.restart(leader) }()
	var longest time.Duration
	for began := time.Now(); time.Since(began) < 500*time.Millisecond; {
		last := time.Now()
		if v := g.commit(own, 1, epoch, "k", "v"); v.Status != storage.Done {
			g.Fatal(v)
		}
		longest = max(longest, time.Since(last))
		time.Sleep(20 * time.Millisecond)
	}
	<-closed
	return longest
}

// TestReadsAfterCatchUp checks that the reads that follow CatchUp see earlier commits without
// asking the other replicas again, and that other reads still ask.
func TestReadsAfterCatchUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		owner := g.leader()
		reader := (owner + 1) % 3
		g.raise(owner, 1, 1)
		g.network.cut(g.id(reader), true)
		if v := g.commit(owner, 1, 1, "k", "v"); v.Status != storage.Done {
			t.Fatal(v)
		}
		g.network.cut(g.id(reader), false)
		caughtUp, err := g.stores[reader].CatchUp(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		g.network.cut(g.id(reader), true)
		g.network.cut(g.id(owner), true)
		var value string
		keys, found := [][]byte{[]byte("k")}, func(_ int, v []byte) { value = string(v) }
		if err := g.stores[reader].Read(caughtUp, 1, keys, found); value != "v" || err != nil {
			t.Errorf("a read after CatchUp returned %q, %v", value, err)
		}
		if err := g.stores[reader].Read(t.Context(), 1, keys, found); !errors.Is(err, ErrNoMajority) {
			t.Errorf("a read with another context returned %v, want ErrNoMajority", err)
		}
		if err := g.stores[(owner+2)%3].Read(caughtUp, 1, keys, found); !errors.Is(err, ErrNoMajority) {
			t.Errorf("a read of another store returned %v, want ErrNoMajority", err)
		}
	})
}

// TestDiskHangs checks that another replica takes over if the leader's disk hangs. The old
// leader's callers must get their results in time, and an unclear commit must be resolved once the
// disk recovers.
func TestDiskHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader := g.leader()
		other := (leader + 1) % 3
		g.raise(leader, 1, 1)
		g.raise(other, 2, 1)
		hang := make(chan struct{})
		g.disks[leader].hang.Store(&hang)
		began := time.Now()
		if v := g.commit(leader, 1, 1, "k", "v"); v.Status != storage.Unclear {
			t.Errorf("on the disk that hangs: %+v", v)
		}
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("that took %v", took)
		}
		began = time.Now()
		if v := g.commit(other, 2, 1, "k", "v"); v.Status != storage.Done {
			t.Error(v)
		}
		if took := time.Since(began); took > time.Second {
			t.Errorf("the commit of another took %v", took)
		}
		if now := g.leader(); now == leader {
			t.Error("it still leads")
		}
		g.disks[leader].hang.Store(nil)
		close(hang)
		if value, err := g.read(other, 1, "k"); value != "v" || err != nil {
			t.Errorf("the unclear commit: %q, %v", value, err)
		}
		if v := g.commit(leader, 1, 1, "k", "w"); v.Status != storage.Done {
			t.Error(v)
		}
	})
}

// TestDiskFails checks that a failed write is retried, and that nothing is acknowledged in the
// meantime.
func TestDiskFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newMemDisk(identity{[16]byte{1}, 1, 8}, 1)
		g := &trio{T: t, network: newNetwork(), disks: []*memDisk{d}, stores: make([]*Store, 1)}
		g.start(0)
		g.raise(0, 1, 1)
		until := time.Now().Add(3 * time.Second)
		d.mu.Lock()
		d.fail = func() error {
			if time.Now().Before(until) {
				return errors.New("planted")
			}
			return nil
		}
		d.mu.Unlock()
		if v := g.commit(0, 1, 1, "k", "v"); v.Status != storage.Done || time.Now().Before(until) {
			t.Errorf("%+v, %v too early", v, time.Until(until))
		}
		if err := g.stores[0].Close(t.Context()); err != nil {
			t.Error(err)
		}
		if got := d.crash(); got.log.last() == 0 || len(got.synced.entries) != int(got.log.last()-1) {
			t.Errorf("the log ends at %d", got.log.last())
		}
	})
}

// TestDisksFull checks that one full disk stops nothing. With two full disks, commits must be
// refused until there is space again, while raises and reads continue.
func TestDisksFull(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader := g.leader()
		own := (leader + 1) % 3
		g.raise(own, 1, 1)
		set := func(i int, full bool) {
			g.disks[i].full.Store(full)
			time.Sleep(time.Second)
		}
		epoch := uint64(1)
		want := func(when string, status storage.Status) {
			t.Helper()
			for i := range g.stores {
				epoch++
				g.raise(i, 1, epoch)
				if v := g.commit(i, 1, epoch, "k", when); v.Status != status || status != storage.Done && !errors.Is(v.Err, ErrDiskFull) {
					t.Errorf("%s, member %d: %+v", when, i, v)
				}
				if value, err := g.read(i, 1, "k"); value == "" || err != nil {
					t.Errorf("%s, member %d reads %q, %v", when, i, value, err)
				}
			}
		}
		set(leader, true)
		want("one is full", storage.Done)
		set(own, true)
		want("two are full", storage.Refused)
		set(leader, false)
		want("one has room", storage.Done)
		// With the third replica stopped, a majority must include the replica whose disk is full.
		if err := g.stores[3-leader-own].Close(t.Context()); err != nil {
			t.Error(err)
		}
		time.Sleep(2 * time.Second)
		if v := g.commit(own, 1, epoch, "k", "v"); v.Status != storage.Refused || !errors.Is(v.Err, ErrDiskFull) {
			t.Errorf("one is full, one away: %+v", v)
		}
		g.raise(own, 1, 100)
	})
}

// TestOneSync checks that a commit costs each replica one sync, whether the leader or a follower
// proposes the commit.
func TestOneSync(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader := g.leader()
		for _, own := range []int{leader, (leader + 1) % 3} {
			g.raise(own, uint32(own), 1)
			synctest.Wait()
			var before [3]int
			for i, d := range g.disks {
				before[i] = d.syncs
			}
			for range 100 {
				if v := g.commit(own, uint32(own), 1, "k", "v"); v.Status != storage.Done {
					t.Fatal(v)
				}
				synctest.Wait()
			}
			for i, d := range g.disks {
				if n := d.syncs - before[i]; n != 100 {
					t.Errorf("100 commits of member %d cost member %d %d syncs", own, i, n)
				}
			}
		}
	})
}
