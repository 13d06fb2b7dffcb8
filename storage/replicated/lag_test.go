package replicated

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/storage"
)

// slowAfterLoad gives the disks the sync times, in milliseconds, and lets each of those replicas commit for
// the given time. It returns the indexes of the replicas that were slow at the end.
func (g *trio) slowAfterLoad(d time.Duration, syncTimes map[int]int) (slow []int) {
	g.Helper()
	var writers sync.WaitGroup
	for i, ms := range syncTimes {
		g.disks[i].syncTime.Store(int64(time.Duration(ms) * time.Millisecond))
		writers.Go(func() {
			for end := time.Now().Add(d); time.Now().Before(end); pass(time.Duration(150+70*i) * time.Millisecond) {
				if _, err := g.stores[i].Raise(g.Context(), []storage.Raise{{Shard: 1}}); err != nil {
					g.Error(err)
				}
			}
		})
	}
	writers.Wait()
	for i, s := range g.stores {
		if errors.Is(s.Slow(), ErrSlowDisk) {
			slow = append(slow, i)
		}
	}
	return slow
}

// TestSlow checks which disks count as slow, and that they stop doing so once they have recovered.
func TestSlow(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		syncTimes []int // of the leader and the followers that are running, in milliseconds
		slow      int   // an index in syncTimes, or -1
	}{
		"the leader":            {[]int{400, 2, 2}, 0},
		"a follower":            {[]int{2, 400, 2}, 1},
		"a little":              {[]int{1, 20, 1}, -1},
		"all":                   {[]int{400, 400, 400}, -1},
		"all, unequally":        {[]int{300, 500, 400}, -1},
		"a majority":            {[]int{2, 400, 400}, -1},
		"a needed leader":       {[]int{400, 2}, -1},
		"a needed follower":     {[]int{2, 400}, -1},
		"among slow disks, too": {[]int{40, 40, 800}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := startTrio(t, Options{})
				leader := g.leader()
				syncTimes := make(map[int]int)
				for i, ms := range test.syncTimes {
					syncTimes[(leader+i)%3] = ms
				}
				g.network.cut(g.id((leader+2)%3), len(syncTimes) < 3)
				var want []int
				if test.slow >= 0 {
					want = []int{(leader + test.slow) % 3}
				}
				if slow := g.slowAfterLoad(2*time.Second, syncTimes); slow != nil {
					t.Errorf("after 2 s, %v are slow", slow)
				}
				if slow := g.slowAfterLoad(10*time.Second, syncTimes); !slices.Equal(slow, want) {
					t.Errorf("%v are slow, want %v", slow, want)
				}
				for i := range syncTimes {
					syncTimes[i] = 2
				}
				if slow := g.slowAfterLoad(2*time.Second, syncTimes); !slices.Equal(slow, want) {
					t.Errorf("2 s after the recovery, %v are slow, want %v", slow, want)
				}
				if slow := g.slowAfterLoad(10*time.Second, syncTimes); slow != nil {
					t.Errorf("after the recovery, %v are slow", slow)
				}
			})
		})
	}
}

// TestSlowBehindTheLeader checks a follower that gets only entries which the others have long committed.
func TestSlowBehindTheLeader(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		missed   int // the commits that the follower has missed at first
		syncTime time.Duration
		want     error
	}{
		"falling behind": {0, 400 * time.Millisecond, ErrSlowDisk},
		"catching up":    {200, 120 * time.Millisecond, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := startTrio(t, Options{Limits: Limits{InflightMessages: 4, AppendBytes: 1}})
				leader, own, _ := g.roles()
				g.raise(leader, 1, 1)
				g.network.cut(g.id(own), test.missed > 0)
				g.write(leader, test.missed)
				g.network.cut(g.id(own), false)
				g.disks[own].syncTime.Store(int64(test.syncTime))
				for range 160 {
					g.write(leader, 1)
					pass(50 * time.Millisecond)
				}
				if behind := g.disks[leader].Applied() - g.disks[own].Applied(); behind < 20 {
					t.Fatalf("the follower is only %d entries behind", behind)
				}
				if err := g.stores[own].Slow(); !errors.Is(err, test.want) {
					t.Errorf("Slow returns %v, want %v", err, test.want)
				}
			})
		})
	}
}

// TestSlowAfterHangs checks that a disk counts as slow after its second hang, but not after its first.
func TestSlowAfterHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader, own, _ := g.roles()
		g.raise(leader, 1, 1)
		for _, want := range [][]int{nil, {own}} {
			hang := make(chan struct{})
			g.disks[own].hang.Store(&hang)
			g.write(leader, 1)
			pass(6 * time.Second)
			g.disks[own].hang.Store(nil)
			close(hang)
			if slow := g.slowAfterLoad(3*time.Second, map[int]int{own: 0}); !slices.Equal(slow, want) {
				t.Errorf("%v are slow, want %v", slow, want)
			}
		}
	})
}

// TestYield checks that a leader passes the leadership only to one of its heirs, and only if that
// replica can take it.
func TestYield(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader, heir, _ := g.roles()
		g.raise(leader, 1, 1)
		g.network.cut(g.id(heir), true)
		g.write(leader, 1)
		g.stores[leader].Yield([]uint64{g.id(heir)})
		for range 20 {
			began := time.Now()
			g.write(leader, 1)
			if took := time.Since(began); took > 0 {
				t.Fatalf("while the heir is away, a commit takes %v", took)
			}
			pass(100 * time.Millisecond)
		}
		g.network.cut(g.id(heir), false)
		pass(2 * time.Second)
		if now := g.leader(); now != heir {
			t.Errorf("replica %d leads, want %d", now, heir)
		}
	})
}
