package replicated

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/storage"
)

// grow adds replicas one by one until the group has the given size, so that the oldest ones vote.
func (g *trio) grow(size int) {
	ids := []uint64{1, 2, 3}
	for len(ids) < size {
		g.join()
		ids = append(ids, uint64(len(ids)+1))
		g.setMembers(ids...)
		pass(5 * time.Second)
	}
}

// leave disconnects a replica at the first moment at which its node could exit, and returns how long that took.
func (g *trio) leave(i int) time.Duration {
	began := time.Now()
	g.stores[i].Leave()
	for !g.stores[i].HandedOver() && time.Since(began) < time.Minute {
		pass(10 * time.Millisecond)
	}
	g.network.cut(g.id(i), true)
	return time.Since(began)
}

// TestHandOver lets all but three replicas leave, oldest first. With a small gap, some learners leave
// just as the leader gives them a vote.
func TestHandOver(t *testing.T) {
	t.Parallel()
	for _, size := range []int{4, 6, 9} {
		for _, gap := range []time.Duration{0, 30 * time.Millisecond, 70 * time.Millisecond, 200 * time.Millisecond, 2 * time.Second} {
			t.Run(fmt.Sprint(size, "/", gap), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) { testHandOver(t, size, gap) })
			})
		}
	}
}

func testHandOver(t *testing.T, size int, gap time.Duration) {
	g := startTrio(t, Options{LostAfter: time.Hour})
	g.grow(size)
	last := size - 1
	g.raise(last, 1, 1)
	for _, d := range g.disks {
		d.syncTime.Store(int64(40 * time.Millisecond))
	}
	var leaving sync.WaitGroup
	defer leaving.Wait()
	for i := range size - fewVoters {
		leaving.Go(func() {
			pass(time.Duration(i) * gap)
			if took := g.leave(i); took > 3*time.Second {
				t.Errorf("replica %d has waited for %v", g.id(i), took)
			}
		})
	}
	for end := time.Now().Add(time.Duration(size)*gap + 4*time.Second); time.Now().Before(end); {
		began := time.Now()
		g.write(last, 1)
		if took := time.Since(began); took > 700*time.Millisecond {
			t.Errorf("a commit has taken %v", took)
		}
	}
	if got, want := g.stores[last].Voters(), []uint64{g.id(last - 2), g.id(last - 1), g.id(last)}; !slices.Equal(got, want) {
		t.Errorf("the voters are %v, want %v", got, want)
	}
}

// TestHandOverIsDurable checks that a voter is not released while another one could forget the change.
func TestHandOverIsDurable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		g.grow(4)
		_, slow, leaving := g.roles()
		g.disks[slow].syncTime.Store(int64(700 * time.Millisecond))
		g.leave(leaving)
		synctest.Wait()
		d := g.disks[slow]
		if now := d.states.Members; !d.knows() || slices.Contains(now.GetVoters(), g.id(leaving)) || len(now.GetVotersOutgoing()) > 0 {
			t.Errorf("the slow voter has %v; durable: %v", now, d.knows())
		}
	})
}

// TestHandOverEnds checks that no replica waits in vain.
func TestHandOverEnds(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name   string
		size   int
		before func(*trio)
		limit  time.Duration
	}{
		{"among three", 3, func(*trio) {}, 0},
		{"beside a dead learner", 4, func(g *trio) { g.network.cut(4, true) }, 4 * time.Second},
		{"without a leader", 4, func(g *trio) { g.network.cut(1, true) }, 4 * time.Second},
		{"if all leave", 5, func(g *trio) {
			for _, s := range g.stores {
				s.Leave()
			}
		}, time.Second},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := startTrio(t, Options{})
				g.grow(test.size)
				test.before(g)
				if took := g.leave(0); took > test.limit {
					t.Errorf("it has waited for %v, want at most %v", took, test.limit)
				}
			})
		})
	}
}

// TestVoterThatCannotWrite checks that a voter is replaced if it responds, but stores nothing.
func TestVoterThatCannotWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		g.grow(4)
		leader, stuck, third := g.roles()
		g.raise(leader, 1, 1)
		g.disks[stuck].syncTime.Store(int64(time.Minute))
		defer g.disks[stuck].syncTime.Store(0)
		g.write(leader, 1)
		pass(16 * time.Second)
		g.network.cut(g.id(third), true)
		if v := g.commit(leader, 1, 1, "k", "v"); v.Status != storage.Done {
			t.Error(v)
		}
	})
}
