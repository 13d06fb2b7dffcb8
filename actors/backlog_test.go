package actors_test

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
)

// endTogether acquires n locks whose leases all expire one second from now. The locks' keys are
// generated from the given format string.
func (r *rig) endTogether(t *testing.T, n int, format string) {
	t.Helper()
	var group sync.WaitGroup
	for i := range n {
		group.Go(func() {
			g, err := r.lock(fmt.Sprintf(format, i)).Grant(t.Context(), handles.LockOptions{Owner: "o", TTL: time.Second, Wait: -1})
			if err != nil || !g.Held {
				t.Errorf("%+v, %v", g, err)
			}
		})
	}
	group.Wait()
}

// TestBacklogsTakeTurns gives every shard more due timers than fit in the first page. It checks
// that the shards read the remaining pages alternately, so that calls can still read from the
// store. It also checks that no timer remains at the end.
func TestBacklogsTakeTurns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		r := newRig(t, store, withLock)
		r.endTogether(t, 64*64, "%d")
		time.Sleep(500 * time.Millisecond)
		var scans [64]atomic.Int32
		var later, crowded atomic.Int32
		store.set(func(f *faultStore) {
			f.scan = func(shard uint32) {
				if scans[shard].Add(1) == 2 {
					if int(later.Add(1)) > runtime.GOMAXPROCS(0)/2+1 {
						crowded.Add(1)
					}
					defer later.Add(-1)
				}
				time.Sleep(time.Millisecond)
			}
		})
		time.Sleep(2 * time.Second)
		if n := crowded.Load(); n > 0 {
			t.Errorf("%d shards have read their backlogs out of turn", n)
		}
		for shard := range r.shards {
			if pages, left := scans[shard].Load(), r.TimersAt(shard); pages < 2 || left > 0 {
				t.Errorf("shard %d has %d timers left after %d pages", shard, left, pages)
			}
		}
	})
}

// TestLockPassesOnAheadOfABacklog checks that a waiter gets a lock on time, even though the expiry
// of the lease is queued behind several seconds of other timers.
func TestLockPassesOnAheadOfABacklog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		r := newRig(t, store, withLock)
		r.endTogether(t, 4000, "{l}%d")
		const ttl = 1500 * time.Millisecond
		began := time.Now()
		r.hold(t, "{l}awaited", "holder", ttl)
		store.set(func(f *faultStore) {
			f.scan = func(uint32) { time.Sleep(130 * time.Millisecond) }
		})
		g := <-r.beginWait(t.Context(), "{l}awaited", "next")
		if took := time.Since(began); g.err != nil || !g.Held || took < ttl || took > ttl+200*time.Millisecond {
			t.Errorf("after %v: %+v", took, g)
		}
		if r.TimersAt(r.shardOf("{l}")) < 2000 {
			t.Error("there was no backlog")
		}
	})
}

// TestBacklogThatCannotBeRead checks that an unreadable backlog is retried only as often as the
// sweeper runs, and that the timers run once the backlog can be read.
func TestBacklogThatCannotBeRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var failing atomic.Int32 // how many more scans fail if they start past the beginning of a table
		store := faultstore.Durable(64)
		store.OnScan(func(scan faultstore.Scan) error {
			if len(scan.From) > 1 && failing.Add(-1) >= 0 {
				return errBroken
			}
			return scan.Do()
		})
		r := newRig(t, store, withLock)
		r.endTogether(t, 1000, "{l}%d")
		const failures = 20
		failing.Store(failures)
		time.Sleep(2 * time.Second)
		if left := failing.Load(); left <= 0 || left == failures {
			t.Errorf("it was asked for %d times within a second", failures-left)
		}
		time.Sleep(2 * time.Second)
		if left := r.TimersAt(r.shardOf("{l}")); left > 0 {
			t.Errorf("%d timers are left", left)
		}
	})
}
