package replicated

import (
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/throttle"
)

func TestCommitsKeepThePaceOfOtherReplicas(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader, follower, third := g.roles()
		g.raise(leader, 1, 1)
		const parts = 16
		value := strings.Repeat("v", throttle.PaceBytes/parts)
		want := func(when string, i int, pace time.Duration) {
			t.Helper()
			pass(2 * time.Second)
			g.commit(i, 1, 1, "k", "v")
			began := time.Now()
			v := g.commit(i, 1, 1, "k", value)
			if got := parts * time.Since(began); v.Err != nil || (got-pace).Abs() > 20*time.Millisecond {
				t.Errorf("%s: the pace is %v, want %v: %v", when, got, pace, v.Err)
			}
		}
		want("without a backlog", leader, 0)
		g.disks[third].pace.Store(int64(200 * time.Millisecond))
		want("the leader, with a slow follower", leader, 200*time.Millisecond)
		want("the other follower", follower, 200*time.Millisecond)
		g.disks[third].pace.Store(int64(16 * time.Second))
		want("with a failing follower", leader, time.Duration(minorityPace))
		g.disks[follower].pace.Store(int64(8 * time.Second))
		want("with two slow followers", leader, 16*time.Second)

		waiting := make(chan storage.Verdict)
		go func() { waiting <- g.commit(leader, 1, 1, "k", value) }()
		synctest.Wait()
		began := time.Now()
		g.raise(leader, 2, 1)
		if _, err := g.read(leader, 3, "k"); err != nil || time.Since(began) > 100*time.Millisecond {
			t.Errorf("a raise and a read took %v: %v", time.Since(began), err)
		}
		if v := <-waiting; v.Err != nil || g.stores[leader].Throttled() == 0 {
			t.Errorf("%+v, with a throttled share of %v", v, g.stores[leader].Throttled())
		}

		g.disks[follower].pace.Store(0)
		g.network.cut(g.id(third), true)
		want("when the slow follower is away", leader, 0)
	})
}

// TestFloodWithSlowFollowers offers the leader five times as much as its followers can flush.
func TestFloodWithSlowFollowers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const tail, size = 64 << 10, 2 << 10
		g := startDirTrioWith(t, func(o *Options) { o.Limits.TailBytes = tail })
		leader, follower, third := g.roles()
		g.adjust = func(o *Options) { o.FS, o.Limits.TailBytes = faultfs.Narrow(o.FS, tail/2), tail }
		for _, i := range []int{follower, third} {
			g.stop(i)
			g.open(i)
			pass(time.Second)
		}
		noise, value := rand.NewChaCha8([32]byte{}), make([]byte, size)
		for range 12 * tail / size {
			pass(12 * time.Millisecond)
			_, _ = noise.Read(value)
			began := time.Now()
			g.check(g.commit(leader, 1, 1, string(value[:8]), string(value)).Err)
			_, err := g.read(follower, 1, "k")
			if took := time.Since(began); err != nil || took > 1500*time.Millisecond {
				t.Fatalf("a commit and a follower's read took %v: %v", took, err)
			}
		}
	})
}
