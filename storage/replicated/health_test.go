package replicated

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/storage"
)

// TestFailing checks that a replica that cannot commit reports a failure after 2 s, and that the
// other replicas report no failure.
func TestFailing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader := g.leader()
		g.raise(leader, 1, 1)
		// This function checks that the given replica starts failing with the expected error after
		// 2 to 3 s, and that no other replica fails within 5 s. An index of -1 means that no
		// replica may fail.
		within := func(when string, own int, want error) {
			t.Helper()
			for began := time.Now(); time.Since(began) < 5*time.Second; time.Sleep(100 * time.Millisecond) {
				for i, s := range g.stores {
					err := s.Failing()
					took := time.Since(began)
					switch {
					case i != own && err != nil, err != nil && took < 1900*time.Millisecond, err != nil && !errors.Is(err, want):
						t.Fatalf("%s, member %d after %v: %v", when, i, took, err)
					case i == own && err == nil && took > 3*time.Second:
						t.Fatalf("%s, member %d after %v: nothing", when, i, took)
					}
				}
			}
		}
		recovers := func(own int) {
			t.Helper()
			time.Sleep(2 * time.Second)
			if err := g.stores[own].Failing(); err != nil {
				t.Fatalf("member %d goes on, and says %v", own, err)
			}
		}
		within("at rest", -1, nil)
		for _, own := range []int{leader, (leader + 1) % 3} {
			g.network.cut(uint64(own)+1, true)
			within("cut off", own, ErrNoMajority)
			g.network.cut(uint64(own)+1, false)
			recovers(own)
		}
		for _, own := range []int{g.leader(), (g.leader() + 1) % 3} {
			other := (own + 1) % 3
			g.raise(other, 1, g.disks[other].Row(1).Epoch+1)
			hang := make(chan struct{})
			g.disks[own].hang.Store(&hang)
			if v := g.commit(other, 1, g.disks[other].Row(1).Epoch, "k", "v"); v.Status != storage.Done {
				t.Fatal(v)
			}
			within("disk hangs", own, ErrDisk)
			g.disks[own].hang.Store(nil)
			close(hang)
			recovers(own)
		}
		if err := g.stores[0].Close(t.Context()); err != nil {
			t.Error(err)
		}
		if err := g.stores[0].Failing(); !errors.Is(err, ErrClosed) {
			t.Errorf("closed: %v", err)
		}
	})
}

// TestStatesStall stalls a replica's state database while its log still works. The replica must
// report the failure, give up the leadership, and stop accumulating entries.
func TestStatesStall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		own := g.leader()
		other := (own + 1) % 3
		g.raise(other, 1, 1)
		stall := make(chan struct{})
		g.disks[own].stall.Store(&stall)
		commit := func(value string) (last uint64) {
			if v := g.commit(other, 1, 1, "k", value); v.Status != storage.Done {
				t.Error(v)
			}
			time.Sleep(6 * time.Second)
			last, _ = g.disks[own].LastIndex()
			return last
		}
		before := commit("first")
		if err := g.stores[own].Failing(); !errors.Is(err, ErrDisk) || g.leader() == own {
			t.Errorf("it says %v, and member %d leads", err, g.leader())
		}
		if after := commit("second"); after != before {
			t.Errorf("its log went from %d to %d", before, after)
		}
		g.disks[own].stall.Store(nil)
		close(stall)
		commit("third")
		if value, err := g.read(own, 1, "k"); value != "third" || err != nil || g.stores[own].Failing() != nil {
			t.Errorf("afterwards: %q, %v, %v", value, err, g.stores[own].Failing())
		}
	})
}

// TestClock checks that Clock returns the median of three clocks, whichever clock is wrong, and
// fails without a majority.
func TestClock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		g.leader()
		for off := range g.stores {
			for _, by := range []time.Duration{-7 * time.Second, 7 * time.Second} {
				g.ahead[off].Store(int64(by))
				for i, s := range g.stores {
					if at, err := s.Clock(t.Context()); err != nil || time.Until(at).Abs() > time.Second {
						t.Errorf("member %d is off by %v: %d says %v, %v", off, by, i, time.Until(at), err)
					}
				}
				g.ahead[off].Store(0)
			}
		}
		g.network.cut(1, true)
		if _, err := g.stores[0].Clock(t.Context()); !errors.Is(err, ErrNoMajority) {
			t.Errorf("cut off: %v", err)
		}
		if at, err := g.stores[1].Clock(t.Context()); err != nil || !at.Equal(time.Now()) {
			t.Errorf("the clock of two is at %v, %v", time.Until(at), err)
		}
	})
}

// TestReasons checks the failure reasons that callers get when the store refuses a commit.
func TestReasons(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		_, own, _ := g.roles()
		g.raise(own, 1, 1)
		want := func(when string, v storage.Verdict, reason failure.Reason) {
			t.Helper()
			var known interface{ Reason() failure.Reason }
			if v.Status != storage.Refused || !errors.As(v.Err, &known) || known.Reason() != reason {
				t.Errorf("%s: %+v, want the reason %v", when, v, reason)
			}
		}
		want("too large", g.commit(own, 1, 1, "k", string(make([]byte, maxEntryBytes))), failure.Limit)
		g.network.cut(g.id(own), true)
		pass(3 * time.Second)
		want("without a majority", g.commit(own, 1, 1, "k", "v"), failure.StoreUnavailable)
		g.stores[own].group.fail(ErrOldFolder)
		want("stopped", g.commit(own, 1, 1, "k", "v"), failure.StoreUnavailable)
		if err := g.stores[own].Close(t.Context()); err != nil {
			t.Error(err)
		}
		want("closed for a refill", g.commit(own, 1, 1, "k", "v"), failure.StoreUnavailable)
	})
}

// TestVotersGone replaces two of three disks at the same time. The remaining replica must report
// that waiting will not help.
func TestVotersGone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		g.leader()
		g.network.cut(2, true)
		g.network.cut(3, true)
		for _, test := range []struct {
			members []uint64
			gone    bool
		}{{nil, false}, {[]uint64{1, 2, 5}, false}, {[]uint64{1, 4, 5}, true}} {
			g.stores[0].SetMembers(test.members)
			pass(5 * time.Second)
			if err := g.stores[0].Failing(); !errors.Is(err, ErrNoMajority) || errors.Is(err, ErrVotersGone) != test.gone {
				t.Errorf("with the members %v: %v", test.members, err)
			}
		}
	})
}

// TestLateElection checks that a replica that has just committed does not report a lost majority.
func TestLateElection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		for id := range uint64(3) {
			g.network.cut(id+1, true)
		}
		time.Sleep(3 * time.Second)
		for id := range uint64(3) {
			g.network.cut(id+1, false)
		}
		for i, s := range g.stores {
			g.raise(i, 1, uint64(i)+1)
			if err := s.Failing(); err != nil {
				t.Errorf("replica %d: %v", i+1, err)
			}
		}
	})
}
