package commit_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

const remoteCommit = 2 * time.Millisecond

// slowStore returns a durable store with slow commits, and the count of those commits.
func slowStore() (*faultstore.Store, *atomic.Int64) {
	store := faultstore.Durable(1)
	commits := new(atomic.Int64)
	store.OnCommit(func(call faultstore.Commit) []storage.Verdict {
		commits.Add(1)
		pass(remoteCommit)
		return done(call.Batches)
	})
	return store, commits
}

// TestCommitsWaitForAnsweredCallers starts two groups of callers half a commit apart. Without a wait, they
// take turns. Only the commits of a shared store are worth the wait.
func TestCommitsWaitForAnsweredCallers(t *testing.T) {
	t.Parallel()
	const calls = 50
	for _, shared := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			slow, commits := slowStore()
			var store storage.Store = slow
			if shared {
				store = faultstore.Witness{Store: slow}
			}
			_, shards := start(t, store, 12)
			var callers sync.WaitGroup
			for i, s := range shards {
				callers.Go(func() {
					pass(time.Duration(i%2) * remoteCommit / 2)
					for range calls {
						pass(remoteCommit / 10)
						<-s.write("k")
					}
				})
			}
			callers.Wait()
			if joined := commits.Load() <= calls*3/2; joined != shared {
				t.Errorf("shared is %t: %d commits for %d calls of each caller", shared, commits.Load(), calls)
			}
		})
	}
}

// TestCommitsStopWaitingInVain sends bursts whose callers do not return. A single call follows each.
func TestCommitsStopWaitingInVain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store, _ := slowStore()
		_, shards := start(t, faultstore.Witness{Store: store}, 13)
		delayed := 0
		for range 200 {
			var burst sync.WaitGroup
			for _, s := range shards[1:] {
				burst.Go(func() { <-s.write("k") })
			}
			burst.Wait()
			began := time.Now()
			<-shards[0].write("k")
			if time.Since(began) > remoteCommit {
				delayed++
			}
			pass(10 * remoteCommit)
		}
		if delayed > 10 {
			t.Errorf("%d of 200 calls were delayed", delayed)
		}
	})
}

// TestPace checks how long a write waits if it follows a commit.
func TestPace(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		durable   bool
		postpones int
		hurries   bool
		want      time.Duration
	}{
		"durable":         {durable: true},
		"not durable":     {want: 50 * time.Millisecond},
		"postponed twice": {postpones: 2, want: 150 * time.Millisecond},
		"hurried":         {hurries: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			store := faultstore.WrapAs(faultstore.Durable(1), row.durable)
			store.OnCommit(func(call faultstore.Commit) []storage.Verdict { return done(call.Batches) })
			lanes, shards := start(t, store, 1)
			<-shards[0].write("first")
			synctest.Wait()
			began := time.Now()
			shards[0].postpone(row.postpones)
			verdict := shards[0].write("second")
			if row.hurries {
				lanes.Hurry()
			}
			<-verdict
			if got := time.Since(began); got != row.want {
				t.Errorf("%s: written after %v, want %v", name, got, row.want)
			}
		})
	}
}
